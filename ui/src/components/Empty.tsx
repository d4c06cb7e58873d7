import { Inbox, type LucideIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { Command } from "./Code";

interface Props {
  title: string;
  icon?: LucideIcon;
  /** The command that creates the first object. */
  command?: string;
  action?: ComponentChildren;
  children?: ComponentChildren;
}

export function Empty({ title, icon: Icon = Inbox, command, action, children }: Props) {
  return (
    <div class="empty">
      <span class="empty-icon">
        <Icon />
      </span>
      <strong>{title}</strong>
      {children && <p>{children}</p>}
      {action}
      {command && (
        <details>
          <summary class="muted">On the command line</summary>
          <Command text={command} />
        </details>
      )}
    </div>
  );
}

import type { LucideIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { toast } from "./Toasts";

interface Props {
  kind?: "primary" | "danger" | "quiet";
  icon?: LucideIcon;
  /** The accessible name, if the content does not say enough or there is only an icon. */
  label?: string;
  /** Why the button cannot be used. It stays focusable, and tells the reason when pressed. */
  denied?: string | false;
  small?: boolean;
  busy?: boolean;
  submit?: boolean;
  pressed?: boolean;
  href?: string;
  onClick?: () => void;
  children?: ComponentChildren;
}

export function Button(props: Props) {
  const { kind, icon: Icon, label, denied, small, busy, children } = props;
  const classes = ["button", kind, small && "small", !children && "icon-only"].filter(Boolean);
  const shared = { class: classes.join(" "), "aria-label": label, title: denied || label };
  const content = (
    <>
      {busy ? <span class="spinner" /> : Icon && <Icon />}
      {children}
    </>
  );
  if (props.href && !denied) {
    return (
      <a {...shared} href={props.href}>
        {content}
      </a>
    );
  }
  const click = (event: Event) => {
    if (denied || busy) event.preventDefault();
    if (denied) toast(denied, "warn");
    else if (!busy) props.onClick?.();
  };
  return (
    <button
      {...shared}
      type={props.submit ? "submit" : "button"}
      aria-disabled={denied || busy ? true : undefined}
      aria-pressed={props.pressed}
      onClick={click}
    >
      {content}
    </button>
  );
}

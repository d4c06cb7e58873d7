import { RefreshCw } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { type Status, StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Command } from "@/components/Code";
import { SelectFilter } from "@/components/Filters";
import { Notice } from "@/components/Notice";
import { capitalize, messageOf } from "@/lib/format";
import { queryParam } from "@/router/location";

// A link must not be able to run a command of its author's choice, so there is only this list.
const SHELLS = ["bash", "ash", "zsh"];

interface Props {
  container: string;
  /** Needed for a standalone container; a manager finds that of a task. */
  node?: string;
  command: (shell: string) => string;
  picker?: ComponentChildren;
  /** Takes the place of reconnecting, when the container has ended. */
  onReconnect?: () => void;
}

export function Terminal({ container, node, command, picker, onReconnect }: Props) {
  const element = useRef<HTMLDivElement>(null);
  const shell = SHELLS.find((name) => name === queryParam("shell")) ?? "sh";
  const [attempt, setAttempt] = useState(0);
  const [status, setStatus] = useState<Status & { error?: string }>();
  useEffect(() => {
    const stop = new AbortController();
    const report = (next: typeof status) => stop.signal.aborted || setStatus(next);
    const onOpen = () => report({ tone: "good", label: "Connected" });
    report({ tone: "busy", label: attempt ? "Reconnecting" : "Connecting" });
    import("./session")
      .then(({ runShell }) =>
        runShell(element.current, { container, node, shell, onOpen }, stop.signal),
      )
      .then(
        (code) =>
          report({ tone: "plain", label: code === undefined ? "Closed" : `Exited with ${code}` }),
        (error) => report({ tone: "bad", label: "Failed", error: messageOf(error) }),
      );
    return () => stop.abort();
  }, [container, node, shell, attempt]);
  return (
    <>
      {status?.error && <Notice tone="bad">{capitalize(status.error)}</Notice>}
      <section class="card">
        <div class="toolbar">
          {picker}
          <SelectFilter
            label="Shell"
            param="shell"
            options={[["", "sh"], ...SHELLS.map((name) => [name, name] as const)]}
          />
          {status && <StatusBadge status={status} />}
          <span class="count muted">Shift+Tab leaves the terminal</span>
          <Button icon={RefreshCw} onClick={onReconnect ?? (() => setAttempt(attempt + 1))}>
            Reconnect
          </Button>
        </div>
        <div class="console terminal-frame">
          <div ref={element} />
        </div>
      </section>
      <Command text={command(shell)} />
    </>
  );
}

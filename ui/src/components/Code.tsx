import { Check, Copy } from "lucide-preact";
import { useState } from "preact/hooks";
import { messageOf } from "@/lib/format";
import { Button } from "./Button";
import { toast } from "./Toasts";

const CONFIRMATION_MS = 1500;

export function CopyButton({ text, label = "Copy" }: { text: string; label?: string }) {
  const [isCopied, setCopied] = useState(false);
  const copy = () =>
    navigator.clipboard.writeText(text).then(
      () => {
        setCopied(true);
        setTimeout(() => setCopied(false), CONFIRMATION_MS);
      },
      (error) => toast(`Cannot copy: ${messageOf(error)}`, "bad"),
    );
  return <Button kind="quiet" small icon={isCopied ? Check : Copy} label={label} onClick={copy} />;
}

/** A command line, with a button that copies it. */
export function Command({ text }: { text: string }) {
  return (
    <div class="command">
      <code>{text}</code>
      <CopyButton text={text} label="Copy the command" />
    </div>
  );
}

export function Code({ text }: { text: string }) {
  return (
    <div class="code">
      <pre>{text}</pre>
      <CopyButton text={text} />
    </div>
  );
}

export function Json({ value }: { value: unknown }) {
  return <Code text={JSON.stringify(value, null, 2)} />;
}

import type { ComponentChildren } from "preact";

export type Tone = "good" | "warn" | "bad" | "busy" | "plain";

export interface Status {
  tone: Tone;
  label: string;
}

export function Badge({ tone = "plain", children }: { tone?: Tone; children: ComponentChildren }) {
  return <span class={`badge ${tone}`}>{children}</span>;
}

export function StatusBadge({ status }: { status: Status }) {
  return <span class={`badge dotted ${status.tone}`}>{status.label}</span>;
}

/** Labels as `key=value` chips. */
export function Labels({ of }: { of: Record<string, string> | null | undefined }) {
  const pairs = Object.entries(of ?? {});
  if (!pairs.length) return <span class="muted">None</span>;
  return (
    <span class="chips">
      {pairs.map(([key, value]) => (
        <code key={key}>{value ? `${key}=${value}` : key}</code>
      ))}
    </span>
  );
}

/** A bar for a share. The text next to it has to give the numbers. */
export function Meter({ value, of, tone = "busy" }: { value: number; of: number; tone?: Tone }) {
  return (
    <span class={`meter ${tone}`}>
      <span style={{ width: `${of ? Math.min(100, (100 * value) / of) : 0}%` }} />
    </span>
  );
}

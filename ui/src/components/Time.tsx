import { signal } from "@preact/signals";
import { relativeTime } from "@/lib/format";

const TICK_MS = 15_000;

/** The time in milliseconds, for text that ages. */
export const now = signal(Date.now());
setInterval(() => (now.value = Date.now()), TICK_MS);

/** A time in RFC 3339 or in seconds since the epoch, as "5 minutes ago". */
export function Time({ at }: { at: string | number | undefined }) {
  const date = new Date(typeof at === "number" ? at * 1000 : (at ?? ""));
  if (!(date.getTime() > 0)) return <span class="muted">–</span>;
  return (
    <time dateTime={date.toISOString()} title={date.toString().replace(/ \(.*/, "")}>
      {relativeTime(date.getTime(), Math.max(now.value, Date.now()))}
    </time>
  );
}

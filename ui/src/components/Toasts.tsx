import { signal } from "@preact/signals";
import { capitalize, messageOf } from "@/lib/format";
import type { Tone } from "./Badge";
import { Notice } from "./Notice";

const SHOWN_MAX = 3;
const SHOWN_MS = { short: 4000, long: 12_000 };

const toasts = signal<{ id: number; text: string; tone: Tone }[]>([]);
let lastId = 0;

export function toast(text: string, tone: Tone = "good"): void {
  const id = ++lastId;
  const others = toasts.value.filter((other) => other.text !== text);
  toasts.value = [...others, { id, text, tone }].slice(-SHOWN_MAX);
  setTimeout(
    () => (toasts.value = toasts.value.filter((other) => other.id !== id)),
    tone === "good" ? SHOWN_MS.short : SHOWN_MS.long,
  );
}

/** Wraps the handler of a button that sends requests before it has a dialog to show errors in. */
export function reportFailure<A extends unknown[]>(handler: (...args: A) => Promise<void>) {
  return (...args: A): void => {
    handler(...args).catch((error) => toast(capitalize(messageOf(error)), "bad"));
  };
}

export function Toasts() {
  return (
    <div class="toasts" aria-live="polite">
      {toasts.value.map(({ id, text, tone }) => (
        <Notice key={id} tone={tone}>
          {text}
        </Notice>
      ))}
    </div>
  );
}

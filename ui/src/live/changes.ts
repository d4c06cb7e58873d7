// Counts changes by kind of object, for the data that the live store has no rows of.

import { type Signal, signal } from "@preact/signals";
import { sum } from "@/lib/lists";

const everything = signal(0);
const byKind = new Map<string, Signal<number>>();

function counter(kind: string): Signal<number> {
  const found = byKind.get(kind) ?? signal(0);
  byKind.set(kind, found);
  return found;
}

/** Reports a change of one kind of objects; without a kind, anything may have changed. */
export function reportChange(kind?: string): void {
  (kind ? counter(kind) : everything).value++;
}

export function changeCount(kinds: readonly string[]): number {
  return everything.value + sum(kinds, (kind) => counter(kind).value);
}

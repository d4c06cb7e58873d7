// What the requests of a confirmed dialog share: its user's consent, and the API's warnings. Pure.

import type { Consequence } from "@/api/wire";

export interface Change {
  readonly accepted: readonly Consequence[];
  readonly isForced: boolean;
  readonly warnings: Set<string>;
  /** Whether the API has accepted a request that changes something. */
  isMade: boolean;
}

export function createChange(accepted: readonly Consequence[], isForced: boolean): Change {
  return { accepted, isForced, warnings: new Set(), isMade: false };
}

let current: Change | undefined;

export const getChange = () => current;

/** Runs a dialog's requests. They accept its harms, and their warnings are added to it. */
export async function runChange<T>(change: Change, run: () => Promise<T>): Promise<T> {
  current = change;
  try {
    return await run();
  } finally {
    if (current === change) current = undefined;
  }
}

export function formatHarms(consequences: readonly Consequence[] = []): string {
  return [...new Set(consequences.map(({ Harm }) => Harm))].join(",");
}

// The harm that the user of the open dialog has accepted.

import type { Consequence } from "@/api/wire";
import type { Query } from "./client";

let accepted: readonly Consequence[] = [];

/** The parameters of a change of services, with which the manager reports its consequences. */
export function consent(shown: readonly Consequence[] = []): Query {
  const harms = new Set([...accepted, ...shown].map(({ Harm }) => Harm));
  return { ask: true, accept: [...harms].join(",") };
}

export const isAccepted = (harm: string) => accepted.some(({ Harm }) => Harm === harm);

/** Runs the requests of a dialog whose user has read some consequences. */
export async function withAccepted<T>(
  consequences: readonly Consequence[],
  run: () => Promise<T>,
): Promise<T> {
  accepted = consequences;
  try {
    return await run();
  } finally {
    if (accepted === consequences) accepted = [];
  }
}

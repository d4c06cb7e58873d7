// What the pages read about stacks that follow git. The stream of changes does not cover it.

import { get, isAbsence } from "@/api/client";
import { useResource } from "@/api/resource";
import { path } from "@/router/match";
import type { Source } from "./types";

export const POLL_MS = { watched: 1000, other: 5000 };

export const followPath = (stack: string) => path`/stacks/v1/${stack}/follow`;

/** The data is null for a stack that follows no repository. */
export function useSource(stack: string, everyMs: number) {
  return useResource<Source | null>(followPath(stack), {
    on: ["stack"],
    everyMs,
    isOptional: true,
  });
}

export async function isFollowed(stack: string): Promise<boolean> {
  try {
    return Boolean(await get(followPath(stack)));
  } catch (error) {
    if (isAbsence(error)) return false;
    throw error;
  }
}

export function useSources(): Source[] {
  const options = { on: ["stack"], everyMs: POLL_MS.other, isOptional: true };
  return useResource<Source[] | null>("/git/v1/stacks", options).data ?? [];
}

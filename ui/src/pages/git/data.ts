// What the pages read about stacks that follow git. The stream of changes does not cover it.

import { ApiError, del, get, isAbsence, post } from "@/api/client";
import { useResource } from "@/api/resource";
import type { Source } from "@/api/wire";
import { path } from "@/router/match";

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

const isUnknown = (error: unknown) =>
  isAbsence(error) || (error instanceof ApiError && error.status === 403);

export async function isFollowed(stack: string): Promise<boolean> {
  try {
    return Boolean(await get(followPath(stack)));
  } catch (error) {
    if (isUnknown(error)) return false;
    throw error;
  }
}

/** Stops following, if the stack does. Without the right to, removing its last service does that. */
export async function unfollowIfAllowed(stack: string): Promise<void> {
  try {
    if (await isFollowed(stack)) await del(followPath(stack));
  } catch (error) {
    if (!isUnknown(error)) throw error;
  }
}

export async function saveSource(stack: string, request: object, collection = ""): Promise<void> {
  await post(followPath(stack), request, { query: { collection } });
}

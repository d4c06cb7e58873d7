// The update of a service or a node as a value, which can be sent or rehearsed.

import { path } from "@/router/match";
import { ApiError, post, type Query } from "./client";
import type { Consequence, UpdateResult } from "./wire";

const REFUSALS = [400, 403, 409];

export interface Update {
  kind: "services" | "nodes";
  id: string;
  query: Query;
  body: object;
}

/** The result of a dry run. */
export interface Plan {
  Warnings?: readonly string[] | null;
  Consequences?: readonly Consequence[];
  /** Why the API would refuse the change, whatever is accepted. */
  Refusal?: string;
}

export async function sendUpdate({ kind, id, query, body }: Update): Promise<void> {
  await post(path`/${kind}/${id}/update`, body, { query });
}

/** Returns what the API would say about an update that accepts no harm. */
export async function planUpdate({ kind, id, query, body }: Update): Promise<Plan> {
  try {
    const options = { query: { ...query, accept: "", dryRun: true } };
    return (
      (await post<UpdateResult | undefined>(path`/${kind}/v1/${id}/plan`, body, options)) ?? {}
    );
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    if (error.consequences.length) return { Consequences: error.consequences };
    if (REFUSALS.includes(error.status)) return { Refusal: error.message };
    throw error;
  }
}

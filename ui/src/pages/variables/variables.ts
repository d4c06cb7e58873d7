// The variables that the cluster keeps with a stack.

import { askFirst, get, post } from "@/api/client";
import { useResource } from "@/api/resource";
import type { Variable, Variables } from "@/api/wire";
import { path } from "@/router/match";
import { convert } from "../stacks/check";
import { blankDraft } from "../stacks/draft";

/** Which variables are meant. The collection counts only while the stack does not exist. */
export interface Scope {
  stack: string;
  collection?: string;
  previews?: boolean;
}

const pathOf = (stack: string) => path`/stacks/v1/${stack}/variables`;

export function useVariables({ stack, collection, previews }: Scope) {
  return useResource<Variables>(stack ? pathOf(stack) : undefined, {
    query: { collection, previews },
    on: ["stack"],
  });
}

export async function fetchVariables({ stack, collection, previews }: Scope): Promise<Variable[]> {
  return (await get<Variables>(pathOf(stack), { query: { collection, previews } })).Variables;
}

/** Saves the lines of a .env file. It asks first if they replace a secret, which nobody can read. */
export async function savePasted(scope: Scope, set: readonly Variable[]): Promise<void> {
  const stored = set.length ? await fetchVariables(scope) : [];
  askFirst(
    "override-variable",
    stored
      .filter(({ Name, Secret }) => Secret && set.some((variable) => variable.Name === Name))
      .map(({ Name }) => `${Name} is a secret variable. Its present value would be lost.`),
  );
  await saveVariables(scope, set);
}

export async function saveVariables(
  scope: Scope,
  set: readonly Variable[],
  remove: string[] = [],
): Promise<void> {
  const { stack, collection, previews } = scope;
  if (set.length || remove.length)
    await post(pathOf(stack), { Set: set, Remove: remove }, { query: { collection, previews } });
}

/** Has the manager read the lines of a .env file, so that they mean the same everywhere. */
export async function parseVariables(
  { stack, collection = "" }: Scope,
  text: string,
): Promise<Variable[]> {
  if (!text.trim()) return [];
  const draft = { ...blankDraft(stack), collection, compose: "services: {}", variables: text };
  const { Problems, Warnings, Variables } = await convert(draft, false);
  const faults = [...Problems, ...Warnings].map(({ Message }) => Message);
  if (faults.length) throw new Error(`Variables: ${faults.join("\n")}`);
  return Variables;
}

/** 144 random bits, in characters that need no quotes in a URL or a shell. */
export function generateSecret(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(18));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

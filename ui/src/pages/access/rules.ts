// How subjects, collections and grants relate. Pure.

import type { Account, Collection, Grant } from "@/api/wire";

const PURPOSES = new Map([
  ["/", "The whole cluster"],
  ["/Shared", "The workers, and shared work"],
  ["/Shared/Private", "A collection for each user"],
  ["/System", "The managers"],
]);

export const BUILT_IN_COLLECTIONS = [...PURPOSES.keys()];

export function descriptionOf({ Path, Description }: Collection): string {
  return Description || (PURPOSES.get(Path) ?? "");
}

export function isTeam(name: string): boolean {
  return name.includes("/");
}

export function organizationOf(name: string): string {
  return name.split("/")[0] ?? name;
}

export function parentOf(path: string): string {
  return path.slice(0, path.lastIndexOf("/")) || "/";
}

export function isWithin(path: string, subtree: string): boolean {
  return subtree === "/" || `${path}/`.startsWith(`${subtree}/`);
}

/** The grants of an account, with those of its teams and organizations. */
export function grantsOf(account: Account, grants: readonly Grant[]): Grant[] {
  return grants.filter(({ Subject }) => [account.Name, ...account.Groups].includes(Subject));
}

export function describeGrant({ Role, Subject, Collection }: Grant): string {
  return `The role ${Role} of ${Subject} on ${Collection}`;
}

/** Sorts each parent directly before what is in it, which the order of plain texts does not. */
export function inTreeOrder<T>(rows: readonly T[], pathOf: (row: T) => string): T[] {
  const key = (row: T) => pathOf(row).toLowerCase().replaceAll("/", "\0");
  return [...rows].sort((a, b) => Number(key(a) > key(b)) - Number(key(a) < key(b)));
}

/** The verbs of actions such as `service.update`, by their kinds. */
export function verbsByKind(actions: readonly string[]): [kind: string, verbs: string[]][] {
  const kinds = new Map<string, string[]>();
  for (const [kind = "", verb = ""] of [...actions].sort().map((action) => action.split("."))) {
    kinds.set(kind, [...(kinds.get(kind) ?? []), verb]);
  }
  return [...kinds];
}

// The lists that the access pages read.

import { get } from "@/api/client";
import { type Resource, useResource } from "@/api/resource";
import type { Account, Collection, Grant, Group, Role } from "@/api/wire";
import { denied } from "@/session/rights";

export const ACCESS = "/access/v1";

export type AccountRow = Account & { isService: boolean };

export function useAccess<T>(path: string | undefined): Resource<T> {
  return useResource<T>(path && ACCESS + path, { on: ["access"] });
}

export const useRoles = () => useAccess<Role[]>("/roles");
export const useGrants = () => useAccess<Grant[]>("/grants");
export const useCollections = () => useAccess<Collection[]>("/collections");
export const readGrants = () => get<Grant[]>(`${ACCESS}/grants`);

/** The paths of the collections on which the user has an action. */
export async function collectionsWith(action: string): Promise<string[]> {
  const paths = (await get<Collection[]>(`${ACCESS}/collections`)).map(({ Path }) => Path);
  return paths.filter((Collection) => !denied(action, { Collection }));
}

/** Two lists as one, once both are there. */
function useBoth<T, R>(first: string, second: string, join: (a: T[], b: T[]) => R): Resource<R> {
  const [a, b] = [useAccess<T[]>(first), useAccess<T[]>(second)];
  return { ...a, data: a.data && b.data && join(a.data, b.data), error: a.error ?? b.error };
}

export function useAccounts(): Resource<AccountRow[]> {
  return useBoth("/users", "/service-accounts", (users: Account[], services) => [
    ...users.map((user) => ({ ...user, isService: false })),
    ...services.map((service) => ({ ...service, isService: true })),
  ]);
}

export function useGroups(): Resource<Group[]> {
  return useBoth("/orgs", "/teams", (orgs: Group[], teams) => [...orgs, ...teams]);
}

/** One row of a list, as a resource of its own. */
export function oneOf<T>(list: Resource<T[]>, isIt: (row: T) => boolean, what: string) {
  const data = list.data?.find(isIt);
  const missing = list.data && !data ? `There is no ${what}, or you cannot see it.` : undefined;
  return { ...list, data, error: list.error ?? missing };
}

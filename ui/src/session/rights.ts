// The signed-in user's rights, as reasons for the `denied` property of a button.

import type { InCollection } from "@/api/wire";
import { isAllowed } from "./permissions";
import { account } from "./session";

/** Why the user may not do an action on an object, or anywhere if there is no object. */
export function denied(action: string, object?: InCollection): string | undefined {
  const collection = object && (object.Collection || "/");
  if (account.value && isAllowed(account.value, action, collection)) return undefined;
  return `You lack the permission ${action}${collection ? ` on the collection ${collection}` : ""}.`;
}

export function adminOnly(): string | undefined {
  return account.value?.IsAdmin ? undefined : "Only administrators may do this.";
}

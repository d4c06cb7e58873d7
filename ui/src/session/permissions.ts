// What a user may do. The server decides; this only hides or disables what it would deny. Pure.

import type { Caller } from "@/api/wire";

/** Whether an account has an action on a collection, or on any if none is given. */
export function isAllowed(account: Caller, action: string, collection?: string): boolean {
  if (account.IsAdmin) return true;
  return (account.Permissions ?? []).some(
    ({ Collection: granted, IsInherited, Actions }) =>
      Actions.includes(action) &&
      (collection === undefined ||
        collection === granted ||
        (IsInherited && collection.startsWith(granted.replace(/\/?$/, "/")))),
  );
}

// Who is signed in.

import { signal } from "@preact/signals";
import { ApiError, csrfToken, del, get, post, rejections, setCsrfToken } from "@/api/client";
import type { Caller, Session } from "@/api/wire";
import { messageOf } from "@/lib/format";

const RETRY_MS = 2000;

export const account = signal<Caller | undefined>(undefined);
/** Whether there is a session that the server has not rejected. */
export const hasSession = signal(Boolean(csrfToken()));
/** Why the account is not known yet. */
export const sessionError = signal("");

let isLoading = false;
let retry: number | undefined;

/** Reads the account and its rights, and tries again until a manager responds. */
export async function loadAccount(): Promise<void> {
  if (isLoading || !hasSession.peek()) return;
  isLoading = true;
  clearTimeout(retry);
  try {
    const found = await get<Caller>("/access/v1/self", { query: { permissions: true } });
    // Another tab has signed in as somebody else.
    if (account.value && account.value.ID !== found.ID) location.reload();
    else account.value = found;
  } catch (error) {
    // Every account may ask this, so 403 means that it is disabled.
    const status = error instanceof ApiError ? error.status : 0;
    if (status === 401 || status === 403) return endSession(location.href);
    sessionError.value = messageOf(error);
    retry = setTimeout(loadAccount, RETRY_MS);
  } finally {
    isLoading = false;
  }
}

/** Reloads the page, so that nothing of this user stays in memory for the next one. */
function endSession(url: string): void {
  setCsrfToken("");
  if (!account.value) {
    hasSession.value = false;
    return;
  }
  history.replaceState(null, "", url);
  location.reload();
}

export async function signIn(route: "session" | "setup", credentials: object): Promise<void> {
  const options = { query: { cookie: true } };
  const session = await post<Session>(`/signin/v1/${route}`, credentials, options);
  if (!session.CSRFToken) throw new Error("The manager has not started a browser session.");
  setCsrfToken(session.CSRFToken);
  hasSession.value = true;
  await loadAccount();
}

export async function signOut(): Promise<void> {
  await del("/signin/v1/session");
  endSession("/ui/");
}

export function startSession(): void {
  // This also runs at once. A 401 need not mean that the session is over: a password may be wrong.
  rejections.subscribe(loadAccount);
}

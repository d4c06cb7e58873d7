// Signing in at an OIDC provider: the authorization code flow with PKCE.

import { post } from "@/api/client";
import type { AuthorizationPage } from "@/api/wire";
import { signIn } from "./session";

const FLOW_KEY = "swarm.oidc";
const RedirectURI = `${location.origin}/ui/oidc`;

interface Flow {
  provider: string;
  state: string;
  verifier: string;
  returnTo: string;
}

function base64url(bytes: Uint8Array): string {
  const text = btoa(String.fromCharCode(...bytes));
  return text.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

const randomText = () => base64url(crypto.getRandomValues(new Uint8Array(32)));

export async function leaveForProvider(provider: string): Promise<void> {
  const returnTo = location.pathname === "/ui/oidc" ? "/ui/" : location.pathname + location.search;
  const flow: Flow = { provider, state: randomText(), verifier: randomText(), returnTo };
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(flow.verifier));
  const page = await post<AuthorizationPage>("/signin/v1/authorization", {
    Provider: provider,
    RedirectURI,
    State: flow.state,
    CodeChallenge: base64url(new Uint8Array(digest)),
  });
  if (!/^https?:/.test(page.URL)) throw new Error(`${provider} has no valid sign-in page.`);
  sessionStorage.setItem(FLOW_KEY, JSON.stringify(flow));
  location.assign(page.URL);
}

/** Signs in with the provider's response, and returns the page that the user had asked for. */
export async function returnFromProvider(response: URLSearchParams): Promise<string> {
  const flow: Flow | null = JSON.parse(sessionStorage.getItem(FLOW_KEY) ?? "null");
  sessionStorage.removeItem(FLOW_KEY);
  if (!flow || flow.state !== response.get("state")) {
    throw new Error("This sign-in was not started in this tab. Try again.");
  }
  const refusal = response.get("error_description") ?? response.get("error");
  if (refusal) throw new Error(`${flow.provider} rejected the sign-in: ${refusal}`);
  await signIn("session", {
    Provider: flow.provider,
    Code: response.get("code") ?? "",
    CodeVerifier: flow.verifier,
    RedirectURI,
  });
  return flow.returnTo;
}

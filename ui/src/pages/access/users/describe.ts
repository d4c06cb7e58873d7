// An account in words. Pure.

import type { Status } from "@/components/Badge";
import type { AccountRow } from "../data";

export function kindOf({ IsAdmin, isService }: AccountRow): string {
  return isService ? "Service account" : IsAdmin ? "Administrator" : "User";
}

export function statusOf({ IsDisabled }: AccountRow): Status {
  return IsDisabled ? { tone: "warn", label: "Disabled" } : { tone: "good", label: "Active" };
}

export function signInOf({ Provider, HasPassword, HasTOTP }: AccountRow): string {
  if (Provider) return `Provider ${Provider}`;
  if (!HasPassword) return "Token or certificate";
  return HasTOTP ? "Password and TOTP" : "Password";
}

/** Why an account has neither a password nor a second factor in this cluster. */
export function withoutPassword({ isService, Provider }: AccountRow): string | undefined {
  if (isService) return "A service account has no password.";
  return Provider ? `The identity provider ${Provider} has the password.` : undefined;
}

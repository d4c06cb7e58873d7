// The objects of /trust/v1.

import { useResource } from "@/api/resource";

export const POLICIES = "/trust/v1/policies";

export interface Key {
  Fingerprint: string;
  PEM: string;
}

export interface Policy {
  Collection: string;
  Kind: "signature" | "severity";
  Keys: Key[];
  MaxSeverity: string;
  WarnOnly: boolean;
  /** Changing the policy takes the permission trust.update on this collection. */
  Authority: string;
  UpdatedAt: string;
}

/** A payload and its signature, in base64. Nobody has verified it. */
export interface Signature {
  Format: "bundle" | "tag";
  Payload: string;
  Value: string;
}

export interface SignedImage {
  Digest: string;
  Signatures: Signature[];
  Error: string;
}

export const usePolicies = () => useResource<Policy[]>(POLICIES, { on: ["image"] });

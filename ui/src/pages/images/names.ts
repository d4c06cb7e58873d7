// The names of images. Pure.

/** Whether a name begins with a registry's host, by Docker's rule. */
export function hasHost(name: string): boolean {
  return /^(localhost|[^/]*[.:A-Z][^/]*)\//.test(name);
}

/** A name without its tag and digest. */
export function repositoryOf(name: string): string {
  return name.replace(/@.*$/, "").replace(/:[^/:]*$/, "");
}

/** The tag under which signers keep the signatures of a digest. */
export function signatureTag(digest: string): string {
  return `${digest.replace(":", "-")}.sig`;
}

/** Whether a tag or a name holds signatures or attestations of another image. */
export function isAttachment(name: string): boolean {
  return /(^|:)sha256-[0-9a-f]{64}(\.[a-z]+)?$/.test(name);
}

/** Shortens a digest in a name. */
export function shortName(name: string): string {
  return name.replace(/(@sha256:[0-9a-f]{12})[0-9a-f]+$/, "$1");
}

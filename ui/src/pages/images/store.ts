// The images of the cluster's store, whether they were built, published or pushed.

import { useResource } from "@/api/resource";
import type { StoredImage } from "@/api/wire";

// Copies and the services that use an image change without an event.
const POLL_MS = 10_000;

export function useStore() {
  return useResource<StoredImage[]>("/imagestore/v1/images", { on: ["image"], everyMs: POLL_MS });
}

export function storedAs(images: readonly StoredImage[] | undefined, name: string) {
  return images?.find(({ Names, Digest }) => Names.includes(name) || name.endsWith(`@${Digest}`));
}

export function copiesOf({ InBucket, Copies, Managers }: StoredImage): string {
  if (InBucket) return "In the bucket";
  return Copies.length ? `${Copies.length} of ${Managers}` : "Missing";
}

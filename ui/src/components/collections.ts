// A form field for the collection of a new object. Its empty value is the user's default.

import { get } from "@/api/client";
import { useResource } from "@/api/resource";
import type { Collection } from "@/api/wire";
import { denied } from "@/session/rights";
import { account } from "@/session/session";
import type { FieldSpec } from "./Field";
import { reportFailure } from "./Toasts";

const COLLECTIONS = "/access/v1/collections";

function fieldOf(collections: Collection[], action: string, instead = "/"): FieldSpec {
  const own = account.value?.DefaultCollection || "/";
  const usable = collections.filter(({ Path }) => !denied(action, { Collection: Path }));
  return {
    label: "Collection",
    options: [
      ["", `Default (${own === "/" ? instead : own})`],
      ...usable.map(({ Path }) => [Path, Path] as const),
    ],
  };
}

/** For a form on a page. `instead` is where the object goes if the default is the root. */
export function useCollectionField(action: string, instead?: string): FieldSpec {
  return fieldOf(
    useResource<Collection[]>(COLLECTIONS, { on: ["access"] }).data ?? [],
    action,
    instead,
  );
}

/** For a dialog, whose fields are fixed when it opens. Returns the handler of its button. */
export function withCollectionField(action: string, open: (field: FieldSpec) => void): () => void {
  return reportFailure(async () => open(fieldOf(await get<Collection[]>(COLLECTIONS), action)));
}

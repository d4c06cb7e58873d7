import { useResource } from "@/api/resource";
import { denied } from "@/session/rights";
import { account } from "@/session/session";
import type { FieldSpec } from "./Field";

/** A form field for the collection of a new object. The empty value is the user's default. */
export function useCollectionField(action: string): FieldSpec {
  const { data = [] } = useResource<{ Path: string }[]>("/access/v1/collections", {
    on: ["access"],
  });
  const usable = data.filter(({ Path }) => !denied(action, { Collection: Path }));
  return {
    label: "Collection",
    options: [
      ["", `Default (${account.value?.DefaultCollection || "/"})`],
      ...usable.map(({ Path }) => [Path, Path] as const),
    ],
  };
}

// Parts that several pages for images share.

import type { FieldSpec } from "@/components/Field";
import { href } from "@/router/match";
import { collectionsWith } from "../access/data";
import { shortName } from "./names";

export function ImageLink({ name, text }: { name: string; text?: string }) {
  return <a href={href`/images/${name}`}>{text ?? shortName(name)}</a>;
}

export function ImageLinks({ names }: { names: readonly string[] }) {
  if (!names.length) return <span class="muted">–</span>;
  return (
    <span class="links">
      {names.map((name) => (
        <ImageLink key={name} name={name} />
      ))}
    </span>
  );
}

/** A field for a collection in which the user has an action. With `automatic`, it may be empty. */
export async function collectionChoice(action: string, automatic?: string): Promise<FieldSpec> {
  const options = (await collectionsWith(action)).map((path) => [path, path] as const);
  return { label: "Collection", options: automatic ? [["", automatic], ...options] : options };
}

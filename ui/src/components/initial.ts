import type { FieldSpec } from "./Field";

/** The fields of a form, filled in with an object's values. */
export function filledIn<K extends string>(
  fields: Record<K, FieldSpec>,
  values: Record<NoInfer<K>, string>,
): Record<K, FieldSpec> {
  const pairs = Object.entries<FieldSpec>(fields).map(([name, field]) => [
    name,
    { ...field, initial: values[name as K] },
  ]);
  return Object.fromEntries(pairs);
}

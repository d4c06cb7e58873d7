// Paths of pages and of the API. Pure.

export type Params = Record<string, string>;

/** Matches `/services/:id` or `/images/*name`; the second kind takes the rest of the path. */
export function matchPath(pattern: string, pathname: string): Params | undefined {
  const wanted = pattern.split("/").filter(Boolean);
  const given = pathname.split("/").filter(Boolean).map(decodeSegment);
  const params: Params = {};
  for (const [i, part] of wanted.entries()) {
    const segment = given[i];
    if (segment === undefined) return undefined;
    if (part.startsWith("*")) return { ...params, [part.slice(1)]: given.slice(i).join("/") };
    if (part.startsWith(":")) params[part.slice(1)] = segment;
    else if (part !== segment) return undefined;
  }
  return wanted.length === given.length ? params : undefined;
}

function decodeSegment(segment: string): string {
  // An address that was typed with a stray percent sign names no object, and stays as it is.
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/** A template tag that escapes its values, so that a name cannot change the path or the query. */
export function path(parts: TemplateStringsArray, ...values: (string | number)[]): string {
  return String.raw({ raw: parts }, ...values.map(encodeURIComponent));
}

/** Like `path`, for the address of a page. */
export function href(parts: TemplateStringsArray, ...values: (string | number)[]): string {
  return `/ui${path(parts, ...values)}`;
}

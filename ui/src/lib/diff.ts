// Differences between two specs. Pure.

/** Lists the values of an object as `Path.To.Member: value`. Items of lists have no position. */
function leaves(value: unknown, at: string): string[] {
  if (value === null || value === undefined) return [];
  if (Array.isArray(value)) {
    // The order of a command's words matters, so it is one value.
    const items = /\.(Command|Args|Test)$/.test(at) ? [value] : value;
    return items.map((item) => `${at}: ${typeof item === "string" ? item : JSON.stringify(item)}`);
  }
  if (typeof value !== "object") return [`${at}: ${value}`];
  return Object.entries(value).flatMap(([key, item]) => leaves(item, at ? `${at}.${key}` : key));
}

/** Lines that begin with - for what only `before` has, and with + for what only `after` has. */
export function specDiff(before: object, after: object): string[] {
  const [old, next] = [new Set(leaves(before, "")), new Set(leaves(after, ""))];
  const member = (line: string) => line.slice(2, line.indexOf(": "));
  return [
    ...[...old].filter((line) => !next.has(line)).map((line) => `- ${line}`),
    ...[...next].filter((line) => !old.has(line)).map((line) => `+ ${line}`),
  ].sort((a, b) => member(a).localeCompare(member(b)));
}

/** Rewrites a line of a deployment's plan as removed and added lines, if it is in a known form. */
export function planDiff(line: string): string[] {
  const [, name, before, after] =
    /^([^\s:]+): ("(?:[^"\\]|\\.)*"|\S+) becomes (.+)$/.exec(line) ?? [];
  if (name) return [`- ${name}: ${before}`, `+ ${name}: ${after}`];
  const [, value, verb] = /^([^\s:+-][^\s:]*: .+) is (added|removed)$/.exec(line) ?? [];
  return [value ? `${verb === "added" ? "+" : "-"} ${value}` : line.replace(/^ {2}(?=[+-])/, "")];
}

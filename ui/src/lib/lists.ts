// Searching, sorting and grouping of rows. Pure.

// Comparing such keys is many times faster than Intl.Collator, which is also slow to start.
const comparable = (value: string | number) =>
  typeof value === "number"
    ? value
    : value.toLowerCase().replace(/\d+/g, (n) => n.padStart(20, "0"));

/** Whether a text has all words of a query, in any case and order. */
export function matcher(query: string): (text: string) => boolean {
  const words = query.toLowerCase().split(/\s+/).filter(Boolean);
  return (text) => {
    const lower = text.toLowerCase();
    return words.every((word) => lower.includes(word));
  };
}

/** Sorts a copy. Numbers in texts count by their value, so web.2 comes before web.10. */
export function sortBy<T>(rows: Iterable<T>, key: (row: T) => string | number): T[] {
  return Array.from(rows, (row) => ({ row, value: comparable(key(row)) }))
    .sort(({ value: a }, { value: b }) => (a < b ? -1 : Number(a > b)))
    .map(({ row }) => row);
}

export function groupBy<T>(rows: Iterable<T>, key: (row: T) => string): Map<string, T[]> {
  const groups = new Map<string, T[]>();
  for (const row of rows) {
    const name = key(row);
    const group = groups.get(name);
    if (group) group.push(row);
    else groups.set(name, [row]);
  }
  return groups;
}

export function sum<T>(rows: Iterable<T>, value: (row: T) => number | undefined): number {
  let total = 0;
  for (const row of rows) total += value(row) ?? 0;
  return total;
}

/** The rows of a list that are within `marginPx` of the viewport, as a half-open range. */
export function visibleRange(
  count: number,
  rowPx: number,
  scrolledPx: number,
  viewportPx: number,
  marginPx = 400,
): [number, number] {
  const clamp = (index: number) => Math.max(0, Math.min(count, index));
  return [
    clamp(Math.floor((scrolledPx - marginPx) / rowPx)),
    clamp(Math.ceil((scrolledPx + viewportPx + marginPx) / rowPx)),
  ];
}

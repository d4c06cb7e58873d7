// Sizes and durations as the CLI's flags take them. Pure.

const SIZE_UNITS = "bkmgtp";
const SECONDS: Record<string, number> = { d: 86_400, h: 3600, m: 60, s: 1 };

/** Reads `512M` or `1.5GiB`; all units are powers of 1024. */
export function parseSize(text: string): number {
  const [, number, unit = "b"] = /^(\d+(?:\.\d+)?) ?(?:([kmgtp])i?)?b?$/i.exec(text.trim()) ?? [];
  if (!number) throw new Error(`“${text}” is not a size. Use a number and a unit, such as 512M.`);
  return Math.floor(Number(number) * 1024 ** SIZE_UNITS.indexOf(unit.toLowerCase()));
}

/** Writes a size that `parseSize` reads back exactly. */
export function sizeText(bytes: number): string {
  let power = 0;
  while (bytes && power < SIZE_UNITS.length - 1 && bytes % 1024 ** (power + 1) === 0) power++;
  return `${bytes / 1024 ** power}${power ? SIZE_UNITS[power]?.toUpperCase() : ""}`;
}

/** Reads `30d` or `90m`, and returns seconds. */
export function parseDuration(text: string): number {
  const [, number, unit = ""] = /^(\d+(?=d)|\d+(?:\.\d+)?(?!d))([dhms])$/.exec(text.trim()) ?? [];
  const seconds = Number(number) * (SECONDS[unit] ?? 0);
  if (seconds > 0) return seconds;
  throw new Error(`“${text}” is not a duration. Use a number and a unit, such as 12h or 30d.`);
}

/** Writes a duration that `parseDuration` reads back exactly. */
export function durationText(seconds: number): string {
  const [unit, size] = Object.entries(SECONDS).find(([, size]) => seconds % size === 0) ?? ["s", 1];
  return `${seconds / size}${unit}`;
}

export function parseNumber(text: string, what: string): number {
  if (!/^\d+(\.\d+)?$/.test(text.trim())) throw new Error(`${what}: “${text}” is not a number.`);
  return Number(text);
}

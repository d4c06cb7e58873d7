// Sizes and durations as the CLI's flags take them. Pure.

const SIZE_UNITS = "bkmgtp";
const SECONDS: Record<string, number> = { d: 86_400, h: 3600, m: 60, s: 1 };
const OTHER_SECONDS: Record<string, number> = {
  w: 604_800,
  ms: 1e-3,
  us: 1e-6,
  µs: 1e-6,
  μs: 1e-6,
  ns: 1e-9,
};
const DURATION_PART = /(\d+(?:\.\d*)?|\.\d+)([^\d.]{1,2})/gy;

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

/** Reads `30d`, `0.5h` or `1m30s`, as `proto/parsing/units/durations.py` does, and returns seconds. */
export function parseDuration(text: string): number {
  let seconds = 0;
  const rest = text.trim().replace(DURATION_PART, (_, number: string, unit: string) => {
    seconds += Number(number) * (SECONDS[unit] ?? OTHER_SECONDS[unit] ?? NaN);
    return "";
  });
  if (!rest && seconds > 0 && Number.isFinite(seconds)) return seconds;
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

// Numbers, times and names as text. Pure.

const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const TIME_UNITS: [seconds: number, name: string][] = [
  [86_400, "day"],
  [3600, "hour"],
  [60, "minute"],
];

export function bytes(count: number): string {
  const power = Math.min(Math.floor(Math.log2(Math.max(count, 1)) / 10), BYTE_UNITS.length - 1);
  const value = count / 1024 ** power;
  return `${Number(value.toFixed(value < 100 ? 1 : 0))} ${BYTE_UNITS[power]}`;
}

/** A whole number with commas between its thousands. */
export function grouped(count: number): string {
  return String(count).replace(/^\d+/, (digits) => digits.replace(/\B(?=(\d{3})+$)/g, ","));
}

export function plural(count: number, noun: string, nouns = `${noun}s`): string {
  return `${grouped(count)} ${count === 1 ? noun : nouns}`;
}

export function cpus(nanoCpus: number): string {
  return plural(Number((nanoCpus / 1e9).toFixed(2)), "CPU");
}

/** Says how long ago a time was, or how far ahead it is. */
export function relativeTime(timeMs: number, nowMs: number): string {
  const seconds = Math.abs(nowMs - timeMs) / 1000;
  const unit = TIME_UNITS.find(([size]) => seconds >= size);
  if (!unit) return "just now";
  const span = plural((timeMs > nowMs ? Math.round : Math.floor)(seconds / unit[0]), unit[1]);
  return timeMs > nowMs ? `in ${span}` : `${span} ago`;
}

export function shortId(id: string): string {
  return id.replace(/^sha256:/, "").slice(0, 12);
}

/** Drops the digest of an image that also has a tag. */
export function shortImage(image: string): string {
  return image.replace(/(:[^/:@]+)@sha256:[0-9a-f]+$/, "$1");
}

/** An address without its scheme, as people write it. */
export function shortUrl(url: string): string {
  return url.replace(/^https?:\/\/|\/$/g, "");
}

export function capitalize(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

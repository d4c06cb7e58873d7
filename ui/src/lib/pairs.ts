// Text with one item or one `key=value` on each line, as forms take labels and variables. Pure.

export function lines(text: string): string[] {
  return text
    .split(/\r?\n/)
    .map((line) => line.trim())
    .filter(Boolean);
}

export function parsePairs(text: string): Record<string, string> {
  return Object.fromEntries(
    lines(text).map((line) => {
      const [key = "", ...value] = line.split("=");
      return [key.trim(), value.join("=")];
    }),
  );
}

export function pairLines(pairs: Record<string, string> | null | undefined): string[] {
  return Object.entries(pairs ?? {}).map(([key, value]) => `${key}=${value}`);
}

// The newest lines of a log, in the order of their times. Pure.

import type { LogLine } from "./parse";

export const LINES_MAX = 10_000;

const byTime = (a: LogLine, b: LogLine) => (a.time < b.time ? -1 : Number(a.time > b.time));

/** Merges new lines in, and drops the oldest. Sorting is stable, and fast on ordered runs. */
export function merged(lines: readonly LogLine[], added: readonly LogLine[]): readonly LogLine[] {
  return lines.concat(added).sort(byTime).slice(-LINES_MAX);
}

/** Returns a test for the lines that a repeated request delivers and `lines` does not have. */
export function newerThan(lines: readonly LogLine[]): (line: LogLine) => boolean {
  const last = new Map(lines.map((line) => [line.task, line.time]));
  return (line) => line.time > (last.get(line.task) ?? "");
}

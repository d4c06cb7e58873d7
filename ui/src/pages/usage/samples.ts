// Turns samples of tasks' counters into the points of a chart. Pure.

import type { Sample } from "@/api/wire";
import { sum } from "@/lib/lists";

export interface Point {
  timeMs: number;
  /** In percent of one CPU; undefined until a task has been sampled twice. */
  cpu?: number;
  memory: number;
  /** The sum of the limits, if every task has one. */
  memoryLimit?: number;
}

export function pointOf(samples: Sample[], earlier: Sample[], timeMs: number): Point {
  const before = new Map(earlier.map((sample) => [sample.ID, sample]));
  const rates = samples.flatMap(({ ID, Time, CPUNanoseconds }) => {
    const last = before.get(ID);
    if (!last || Time <= last.Time) return [];
    return Math.max(0, CPUNanoseconds - last.CPUNanoseconds) / 1e7 / (Time - last.Time);
  });
  const isLimited = samples.length > 0 && samples.every((sample) => sample.MemoryLimitBytes);
  return {
    timeMs,
    cpu: rates.length || !samples.length ? sum(rates, (rate) => rate) : undefined,
    memory: sum(samples, (sample) => sample.MemoryBytes),
    memoryLimit: isLimited ? sum(samples, (sample) => sample.MemoryLimitBytes) : undefined,
  };
}

/** The top of an axis: `least`, doubled until the values fit with some room. */
export function axisTop(values: readonly number[], least: number): number {
  return least * 2 ** Math.max(0, Math.ceil(Math.log2((1.1 * Math.max(0, ...values)) / least)));
}

// Which tasks the map shows, and in which colour. Pure.

import type { TaskRow } from "@/api/wire";
import { hasFailed, isActive, isWanted, taskStatus } from "@/live/status";

const FAILED_SHOWN_MS = 30_000;
const TILES_MAX = 1200;
const TILES_PER_NODE = { min: 12, max: 120 };

/** A task that has just failed stays for a while, so that a crash or a fail-over can be seen. */
export function isOnMap(task: TaskRow, nowMs: number): boolean {
  if (isActive(task)) return true;
  return hasFailed(task) && nowMs - Date.parse(task.Timestamp) < FAILED_SHOWN_MS;
}

/** A tone, or `outdated` for a running task that an update has yet to replace. */
export function tileClass(task: TaskRow, isNodeDown: boolean): string {
  if (isNodeDown) return "bad";
  const { tone } = taskStatus(task);
  return tone === "good" && isWanted(task) && !task.UpToDate ? "outdated" : tone;
}

export function tilesPerNode(nodeCount: number): number {
  const share = Math.floor(TILES_MAX / nodeCount);
  return Math.max(TILES_PER_NODE.min, Math.min(TILES_PER_NODE.max, share));
}

/** At most `limit` tasks; those that are changing or in trouble are chosen first. */
export function pickTiles(tasks: readonly TaskRow[], limit: number): readonly TaskRow[] {
  if (tasks.length <= limit) return tasks;
  const isCalm = (task: TaskRow) => task.State === "running" && isWanted(task) && task.UpToDate;
  return [...tasks.filter((task) => !isCalm(task)), ...tasks.filter(isCalm)].slice(0, limit);
}

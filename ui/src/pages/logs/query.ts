// Which lines of a log are wanted, as a request and as a test. Pure.

import type { Query } from "@/api/client";
import type { LogLine } from "./parse";

export const TAIL_LINES = 500;
export const FLAGS = { stdout: true, stderr: true, timestamps: true, details: true };

export interface Selection {
  /** Whether the route searches, and has the logs of removed tasks. A container's does neither. */
  isKept?: boolean;
  node?: string;
  task?: string;
  search: string;
  stream: string;
  /** In RFC 3339; empty for no limit. */
  since: string;
  until: string;
}

export const escapePattern = (text: string) => text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");

export const isNarrowed = ({ search, since, until }: Selection) =>
  Boolean(search || since || until);

const seconds = (time: string) => (time ? Date.parse(time) / 1000 : undefined);

/** The parameters for all lines of a selection. */
export function buildQuery({ isKept, node, task, search, stream, since, until }: Selection): Query {
  return {
    ...FLAGS,
    stdout: stream !== "stderr",
    stderr: stream !== "stdout",
    node,
    since: seconds(since),
    until: seconds(until),
    ...(isKept && { removed: true, task, grep: search && `(?i)${escapePattern(search)}` }),
  };
}

export function matches({ search }: Selection, line: LogLine): boolean {
  return !search || line.text.toLowerCase().includes(search.toLowerCase());
}

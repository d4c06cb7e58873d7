// What the states of stacks that follow git mean. Pure.

import type { GitDeployment, Source } from "@/api/wire";

/** What a result lists besides its state, a line each. */
export function listNotes(row: GitDeployment): string[] {
  const list = (title: string, entries: string[]) =>
    entries.length > 0 ? [`${title}: ${entries.join(", ")}`] : [];
  return [
    ...row.Warnings.map((warning) => `Warning: ${warning}`),
    ...list("Removed services", row.RemovedServices),
    ...list("Volumes left behind", row.LeftVolumes),
    ...list("Opened ports", row.OpenedPorts),
  ];
}

export const shortCommit = (commit: string) => commit.slice(0, 8);

export function describeRef({ Branch, Tag }: Source): string {
  return Tag ? `tag ${Tag}` : Branch || "the default branch";
}

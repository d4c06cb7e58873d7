// What the states of stacks that follow git mean. Pure.

import type { GitDeployment, Source } from "@/api/wire";
import type { Status } from "@/components/Badge";

const STATES: Record<string, Status> = {
  running: { tone: "busy", label: "Building" },
  deployed: { tone: "good", label: "Deployed" },
  unchanged: { tone: "plain", label: "Unchanged" },
  failed: { tone: "bad", label: "Failed" },
  cancelled: { tone: "plain", label: "Cancelled" },
};

export function deploymentStatus({ State, RolloutFailed }: GitDeployment): Status {
  if (RolloutFailed) return { tone: "warn", label: "Rollout failed" };
  return STATES[State] ?? { tone: "plain", label: State };
}

/** What the repository's side of a stack has to report; nothing if its last commit is deployed. */
export function sourceStatus(source: Source): Status | undefined {
  const state = source.LastDeployment?.State;
  if (source.State === "removing") return { tone: "busy", label: "Removing" };
  if (source.State !== "following") return undefined;
  if (state === "running") return STATES.running;
  if (source.Error) return { tone: "warn", label: "Fetch failed" };
  if (source.Pending) return { tone: "busy", label: "Fetching" };
  return state === "failed" ? { tone: "warn", label: "Deploy failed" } : undefined;
}

/** What a result lists besides its state, a line each. An older manager sends no such lists. */
export function listNotes(row: GitDeployment): string[] {
  const list = (title: string, entries: string[] = []) =>
    entries.length > 0 ? [`${title}: ${entries.join(", ")}`] : [];
  return [
    ...(row.Warnings ?? []).map((warning) => `Warning: ${warning}`),
    ...list("Removed services", row.RemovedServices),
    ...list("Volumes left behind", row.LeftVolumes),
    ...list("Opened ports", row.OpenedPorts),
  ];
}

export const shortCommit = (commit: string) => commit.slice(0, 8);

export function describeRef({ Branch, Tag }: Source): string {
  return Tag ? `tag ${Tag}` : Branch || "the default branch";
}

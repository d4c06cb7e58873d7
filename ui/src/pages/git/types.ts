// The JSON of stacks that follow git, and what it means. Pure.

import type { Status } from "@/components/Badge";
import type { Change } from "../stacks/types";

export interface Deployment {
  ID: number;
  Commit: string;
  Author: string;
  Subject: string;
  Cause: string;
  State: "running" | "deployed" | "unchanged" | "failed" | "cancelled";
  Error: string;
  Revision: number;
  RolloutFailed: boolean;
  StartedAt: string;
  FinishedAt: string;
  /** An older manager sends none of these lists. */
  Warnings?: string[];
  RemovedServices?: string[];
  LeftVolumes?: string[];
  OpenedPorts?: string[];
}

export interface Preview {
  Stack: string;
  Branch: string;
  Host: string;
  ExpiresAt: string;
  State: string;
}

export interface Source {
  Stack: string;
  Collection: string;
  Account: string;
  URL: string;
  Branch: string;
  Tag: string;
  Directory: string;
  Files: string[];
  IntervalSeconds: number;
  Host: string;
  Port: number;
  Service: string;
  HasToken: boolean;
  DeployKey: string;
  HostKeys: string[];
  WebhookURL: string;
  WebhookSecret: string;
  State: "following" | "stopped" | "removing" | "awaiting-takeover";
  /** Whether a requested deployment waits for the next poll. */
  Pending: boolean;
  /** Why the last poll has failed. */
  Error: string;
  Commit: string;
  Revision: number;
  LastDeployment: Deployment | null;
  Drift: Change[];
  Previews: string;
  PreviewDomain: string;
  PreviewsMax: number;
  PreviewSeconds: number;
  PreviewStacks: Preview[];
  WaitingBranches: string[];
  /** The stack whose preview this is. */
  Parent: string;
  Warnings: string[];
}

const STATES: Record<Deployment["State"], Status> = {
  running: { tone: "busy", label: "Building" },
  deployed: { tone: "good", label: "Deployed" },
  unchanged: { tone: "plain", label: "Unchanged" },
  failed: { tone: "bad", label: "Failed" },
  cancelled: { tone: "plain", label: "Cancelled" },
};

export function deploymentStatus({ State, RolloutFailed }: Deployment): Status {
  return RolloutFailed ? { tone: "warn", label: "Rollout failed" } : STATES[State];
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

/** What a result lists besides its state, a line each. */
export function listNotes(row: Deployment): string[] {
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

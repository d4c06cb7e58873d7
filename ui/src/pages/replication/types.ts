// The JSON of /replication/v1, and what it means. Pure.

import type { Status, Tone } from "@/components/Badge";
import { bytes, capitalize } from "@/lib/format";

export const DRIVER = "replicated";
export const VOLUMES = "/replication/v1/volumes";
export const OPERATIONS = "/replication/v1/operations";

export interface Copy {
  NodeID: string;
  Node: string;
  Role: "owner" | "standby";
  State: string;
  /** How far a standby may be behind the owner; null while that is not known. */
  AgeSeconds: number | null;
  UsedBytes: number;
  Error: string;
}

export interface Snapshot {
  Name: string;
  Kind: string;
  CreatedAt: string;
  /** The names of the nodes that have it. */
  Nodes: string[];
}

export interface ReplicatedVolume {
  Name: string;
  Collection: string;
  Options: Record<string, string>;
  State: string;
  /** A node's name; empty until a task uses the volume. */
  Owner: string;
  SizeBytes: number;
  UsedBytes: number | null;
  Copies: Copy[];
  Snapshots: Snapshot[];
  Problems: string[];
  /** Why a promotion is not advised. */
  Obstacles?: string[];
}

export interface Operation {
  ID: string;
  Kind: string;
  Volumes: string[];
  State: "running" | "done" | "failed";
  /** The present step, the result or the error. */
  Message: string;
  LossSeconds: number;
}

const TONES: Record<string, Tone> = {
  ready: "good",
  done: "good",
  pending: "plain",
  behind: "warn",
  outdated: "warn",
  unreachable: "warn",
  lost: "bad",
  failed: "bad",
  unavailable: "bad",
};

/** The state of a volume, a copy or an operation. Those without a tone are work in progress. */
export function stateStatus({ State }: { State: string }): Status {
  return { tone: TONES[State] ?? "busy", label: capitalize(State) };
}

export function volumeStatus(volume: ReplicatedVolume): Status {
  const isTroubled = volume.Problems.length > 0 && ["ready", "pending"].includes(volume.State);
  return isTroubled ? { tone: "warn", label: "Needs attention" } : stateStatus(volume);
}

/** Rounds up, so that a copy never looks newer than it is. */
export function formatAge(seconds: number): string {
  if (seconds <= 120) return `${Math.ceil(seconds)} s`;
  return seconds <= 7200 ? `${Math.ceil(seconds / 60)} min` : `${Math.ceil(seconds / 3600)} h`;
}

export function describeStandbys({ Copies }: ReplicatedVolume): string {
  const describe = ({ Node, State, AgeSeconds }: Copy) => {
    const facts = [
      State !== "ready" && State,
      AgeSeconds !== null && `${formatAge(AgeSeconds)} old`,
    ];
    return `${Node} (${facts.filter(Boolean).join(", ")})`;
  };
  return Copies.filter(({ Role }) => Role === "standby")
    .map(describe)
    .join(", ");
}

export function describeSpace({ UsedBytes, SizeBytes }: ReplicatedVolume): string {
  return `${UsedBytes === null ? "?" : bytes(UsedBytes)} of ${bytes(SizeBytes)}`;
}

export function describeFailover({ Options }: ReplicatedVolume): string {
  if (Options.copies === "1") return "There is no other copy, so the task waits for that node.";
  const loss = Options["max-loss"];
  return loss
    ? `Its last writes are lost. A standby takes over if that is at most ${loss}.`
    : "Its last writes are lost. A person has to promote a standby.";
}

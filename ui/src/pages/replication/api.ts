// The paths of /replication/v1, and what its objects mean. Pure.

import type { Copy, Operation, ReplicatedVolume } from "@/api/wire";
import type { Status, Tone } from "@/components/Badge";
import { bytes, capitalize } from "@/lib/format";

export const DRIVER = "replicated";
export const VOLUMES = "/replication/v1/volumes";
export const OPERATIONS = "/replication/v1/operations";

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
export function stateStatus({ State }: ReplicatedVolume | Copy | Operation): Status {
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
    ? `Its last writes are lost. A standby is promoted if that is at most ${loss}.`
    : "Its last writes are lost. A person has to promote a standby.";
}

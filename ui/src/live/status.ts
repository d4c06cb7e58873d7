// What the state of a task or node means to a user; `applications.ts` has those of services. Pure.

import type { ClusterNode, PortConfig, ServiceRow, TaskRow } from "@/api/wire";
import type { Status } from "@/components/Badge";
import { capitalize, plural } from "@/lib/format";
import { groupBy, sortBy } from "@/lib/lists";

const FAILED = new Set(["failed", "rejected", "orphaned"]);
const ENDED = new Set([...FAILED, "complete", "shutdown", "remove"]);
const WANTED = new Set(["ready", "running", "complete"]);

export const hasFailed = (task: TaskRow) => FAILED.has(task.State);
export const isWanted = (task: TaskRow) => WANTED.has(task.DesiredState);
/** Whether a task runs, is about to, or is being stopped. One without a node has nothing to stop. */
export const isActive = (task: TaskRow) =>
  !ENDED.has(task.State) && (isWanted(task) || Boolean(task.NodeID));
export const isRunning = (task: TaskRow) => task.State === "running" && isWanted(task);
export const isJob = (service: ServiceRow) => service.Mode.endsWith("-job");

export function taskStatus(task: TaskRow): Status {
  const label = capitalize(task.State);
  if (hasFailed(task)) return { tone: "bad", label };
  if (!isActive(task)) return { tone: "plain", label };
  if (!isWanted(task)) return { tone: "plain", label: "Stopping" };
  if (task.State === "running") return { tone: "good", label };
  return { tone: task.Err ? "warn" : "busy", label };
}

/** The tasks that are active, and for each slot that has no running task the last one that ended. */
export function currentTasks(tasks: readonly TaskRow[]): TaskRow[] {
  const slots = groupBy(tasks, (task) => `${task.ServiceID} ${task.Slot ?? task.NodeID}`);
  return [...slots.values()].flatMap((slot) => {
    const ended = slot.some(isRunning)
      ? []
      : slot.filter((task) => !isActive(task) && task.State !== "shutdown");
    const last = sortBy(ended, (task) => Date.parse(task.Timestamp)).slice(-1);
    return [...slot.filter(isActive), ...last];
  });
}

export function updateProgress(service: ServiceRow, tasks: readonly TaskRow[]): string {
  const done = tasks.filter((task) => isRunning(task) && task.UpToDate).length;
  return `${done} of ${plural(service.Desired ?? 0, "task")} replaced`;
}

export function nodeStatus(node: ClusterNode): Status {
  if (node.Status.State === "down") return { tone: "bad", label: "Down" };
  if (node.ManagerStatus?.Reachability === "unreachable") {
    return { tone: "bad", label: "Unreachable" };
  }
  if (node.Status.State !== "ready") return { tone: "warn", label: "Unknown" };
  if (node.Spec.Availability === "drain") return { tone: "warn", label: "Drained" };
  if (node.Spec.Availability === "pause") return { tone: "warn", label: "Paused" };
  return { tone: "good", label: "Ready" };
}

export const isUp = (node: ClusterNode) =>
  node.Status.State === "ready" && node.ManagerStatus?.Reachability !== "unreachable";

/** How many managers there are, and how many more may fail before the quorum is lost. */
export function quorumOf(nodes: readonly ClusterNode[]) {
  const managers = nodes.filter((node) => node.ManagerStatus);
  // Only the leader knows who is reachable; other managers see the node's state change.
  const reachable = managers.filter(
    (node) => node.ManagerStatus?.Reachability === "reachable" && node.Status.State === "ready",
  ).length;
  const majority = Math.floor(managers.length / 2) + 1;
  return { total: managers.length, reachable, spare: reachable - majority };
}

export function portsText(ports: readonly PortConfig[] = []): string {
  const suffix = ({ Protocol = "tcp" }: PortConfig) => (Protocol === "tcp" ? "" : `/${Protocol}`);
  return ports.map((p) => `${p.PublishedPort ?? "*"} → ${p.TargetPort}${suffix(p)}`).join(", ");
}

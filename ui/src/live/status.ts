// What the state of a task, service or node means to a user. Pure.

import type { ClusterNode, PortConfig, ServiceRow, TaskRow } from "@/api/wire";
import type { Status } from "@/components/Badge";
import { capitalize, plural } from "@/lib/format";
import { groupBy, sortBy } from "@/lib/lists";

const FAILED = new Set(["failed", "rejected", "orphaned"]);
const ENDED = new Set([...FAILED, "complete", "shutdown", "remove"]);
const WANTED = new Set(["ready", "running", "complete"]);

const UPDATES: Record<string, Status> = {
  updating: { tone: "busy", label: "Updating" },
  paused: { tone: "warn", label: "Update paused" },
  rollback_started: { tone: "busy", label: "Rolling back" },
  rollback_paused: { tone: "warn", label: "Rollback paused" },
};

export const hasFailed = (task: TaskRow) => FAILED.has(task.State);
export const isWanted = (task: TaskRow) => WANTED.has(task.DesiredState);
/** Whether a task runs, is about to, or is being stopped. */
export const isActive = (task: TaskRow) => !ENDED.has(task.State);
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

/** The error that explains why a service lacks tasks, if one does. */
export function serviceProblem(service: ServiceRow, tasks: readonly TaskRow[]): string | undefined {
  return findProblemTask(service, tasks)?.Err;
}

/** The task that has that error. */
export function findProblemTask(
  service: ServiceRow,
  tasks: readonly TaskRow[],
): TaskRow | undefined {
  if (!isJob(service) && (service.Running ?? 0) >= (service.Desired ?? 0)) return undefined;
  const waiting = tasks.find((t) => t.Err && isActive(t) && isWanted(t) && !isRunning(t));
  if (waiting) return waiting;
  const slotOf = (task: TaskRow) => task.Slot ?? task.NodeID;
  const current = tasks.filter((task) => task.UpToDate);
  const isDone = (task: TaskRow) =>
    isRunning(task) || (isJob(service) && task.State === "complete");
  const healthy = new Set(current.filter(isDone).map(slotOf));
  return current
    .filter((task) => task.Err && hasFailed(task) && !healthy.has(slotOf(task)))
    .sort((a, b) => Date.parse(b.Timestamp) - Date.parse(a.Timestamp))[0];
}

export function serviceStatus(service: ServiceRow, tasks: readonly TaskRow[]): Status {
  const { Running = 0, Desired = 0 } = service;
  const update = UPDATES[service.UpdateState ?? ""];
  if (update) return update;
  if (service.Stopped && !Desired) return { tone: "plain", label: "Stopped" };
  if (serviceProblem(service, tasks)) {
    return Running ? { tone: "warn", label: "Degraded" } : { tone: "bad", label: "Failing" };
  }
  if (isJob(service)) {
    if (tasks.some(isActive)) return { tone: "busy", label: "Running" };
    return { tone: "plain", label: service.Completed ? "Complete" : "Idle" };
  }
  if (service.Completed) return { tone: "plain", label: "Complete" };
  if (Running < Desired) return { tone: "busy", label: "Starting" };
  return Desired ? { tone: "good", label: "Running" } : { tone: "plain", label: "No tasks" };
}

/** Whether an update or a rollback has begun and not ended. It may be paused. */
export const isUpdating = (service: ServiceRow) =>
  Object.hasOwn(UPDATES, service.UpdateState ?? "");

export function updateProgress(service: ServiceRow, tasks: readonly TaskRow[]): string {
  const done = tasks.filter((task) => isRunning(task) && task.UpToDate).length;
  return `${done} of ${plural(service.Desired ?? 0, "task")} replaced`;
}

export const needsAttention = ({ tone }: Status) => tone === "bad" || tone === "warn";

/** The status of a stack: that of the service which is worst off. */
export function worstStatus(statuses: readonly Status[]): Status {
  for (const tone of ["bad", "warn", "busy", "good", "plain"]) {
    const found = statuses.find((status) => status.tone === tone);
    if (found) return found;
  }
  return { tone: "plain", label: "No services" };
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

// The nodes, services and tasks that the user may see, as signals. `connection.ts` fills them.

import { computed, signal } from "@preact/signals";
import type { ClusterNode, ServiceRow, TaskRow } from "@/api/wire";
import { groupBy, sortBy } from "@/lib/lists";

/** Each is undefined until its first snapshot is complete. */
export const nodesById = signal<ReadonlyMap<string, ClusterNode> | undefined>(undefined);
export const servicesById = signal<ReadonlyMap<string, ServiceRow> | undefined>(undefined);
export const tasksById = signal<ReadonlyMap<string, TaskRow> | undefined>(undefined);

export const link = signal<"connecting" | "live" | "no-quorum" | "lost">("connecting");
/** The manager that serves the page, and the leader that it knows. */
export const managerId = signal("");
export const leaderId = signal("");

export const nodes = computed(() =>
  sortBy(nodesById.value?.values() ?? [], (node) => `${node.Spec.Role} ${nodeName(node.ID)}`),
);
export const services = computed(() => sortBy(servicesById.value?.values() ?? [], (s) => s.Name));

const tasks = () => tasksById.value?.values() ?? [];
export const tasksByService = computed(() => groupBy(tasks(), (task) => task.ServiceID));
/** Tasks without a node are under the empty ID. */
export const tasksByNode = computed(() => groupBy(tasks(), (task) => task.NodeID ?? ""));

export const servicesByStack = computed(() =>
  groupBy(
    services.value.filter((service) => service.Stack),
    (service) => service.Stack ?? "",
  ),
);

export function tasksOf(service: ServiceRow): TaskRow[] {
  return tasksByService.value.get(service.ID) ?? [];
}

/** A node's name, or the start of its ID if the user may not see the node. */
export function nodeName(id: string | undefined): string {
  const node = nodesById.value?.get(id ?? "");
  return node?.Spec.Name || node?.Description?.Hostname || (id ?? "").slice(0, 12);
}

export function taskName(task: TaskRow): string {
  const service = servicesById.value?.get(task.ServiceID)?.Name ?? task.ServiceID.slice(0, 12);
  return `${service}.${task.Slot || nodeName(task.NodeID)}`;
}

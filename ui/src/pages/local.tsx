// Parts of the pages for objects that belong to one node: volumes and standalone containers.

import type { FieldSpec } from "@/components/Field";
import { SelectFilter } from "@/components/Filters";
import { managerId, nodeName, nodes, nodesById, tasksByNode } from "@/live/store";
import { queryParam } from "@/router/location";
import { denied } from "@/session/rights";

/** The stream of changes does not cover these objects. */
export const POLL_MS = 4000;

/** The value of `node` for a list: the node in the page's address, or all. */
export const listedNodes = () => queryParam("node") || "*";

export function cannotCreate(action: string): string | undefined {
  return denied(action) ?? (nodesById.value ? undefined : "The nodes are still loading.");
}

export function NodeFilter() {
  if (!nodes.value.length) return null;
  const options = nodes.value.map(({ ID }) => [ID, nodeName(ID)] as const);
  return <SelectFilter label="Node" param="node" options={[["", "All nodes"], ...options]} />;
}

/** A form field for a new object's node. Users who see no nodes get those that run their tasks. */
export function nodeField(): FieldSpec {
  const ready = nodes.value.filter((node) => node.Status.State === "ready").map(({ ID }) => ID);
  const used = new Set([...tasksByNode.value.keys(), managerId.value].filter(Boolean));
  return {
    label: "Node",
    initial: queryParam("node") || undefined,
    options: (ready.length ? ready : [...used]).map((id) => [id, nodeName(id)]),
  };
}

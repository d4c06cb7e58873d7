import { del, get } from "@/api/client";
import { useResource } from "@/api/resource";
import type { ClusterNode, Forecast, NodeSpec, UpdateResult } from "@/api/wire";
import { type Action, openAction } from "@/components/action";
import { Notice } from "@/components/Notice";
import { reportFailure } from "@/components/Toasts";
import { cli, flag } from "@/lib/command";
import { plural } from "@/lib/format";
import { sortBy } from "@/lib/lists";
import { pairLines, parsePairs } from "@/lib/pairs";
import { isActive, quorumOf } from "@/live/status";
import { managerId, nodeName, nodes, taskName, tasksByNode } from "@/live/store";
import { navigate } from "@/router/location";
import { path } from "@/router/match";
import { adminOnly } from "@/session/rights";
import { LABELS_FIELD, nodeReference } from "../common";
import { previewUsers } from "../uses";

async function describeUpdate(id: string, change: (spec: NodeSpec) => Partial<NodeSpec>) {
  const { Spec, Version } = await get<ClusterNode>(path`/nodes/${id}`);
  const query = { version: Version.Index };
  return { kind: "nodes" as const, id, query, body: { ...Spec, ...change(Spec) } };
}

function tasksOn({ ID }: ClusterNode): string[] {
  const active = tasksByNode.value.get(ID)?.filter(isActive) ?? [];
  return sortBy(active, taskName).map((task) => `Task ${taskName(task)}`);
}

function changeSpec(
  { ID }: ClusterNode,
  subcommand: string,
  part: Partial<NodeSpec>,
  dialog: Omit<Action, "title" | "command" | "run">,
): void {
  openAction({
    ...dialog,
    title: `${dialog.verb} ${nodeName(ID)}`,
    command: () => cli(subcommand, nodeReference(ID)),
    acceptFlag: "--force",
    request: () => describeUpdate(ID, () => part),
  });
}

/** Warns of the tasks that no other node can take. Only administrators may simulate. */
function Stranded({ id }: { id: string }) {
  const { data, error } = useResource<Forecast>(adminOnly() ? undefined : "/doctor/v1/simulation", {
    query: { drain: id },
    isCached: false,
  });
  if (error) return <Notice tone="warn">Cannot check where the tasks would go: {error}</Notice>;
  const here = tasksByNode.value.get(id)?.filter(isActive).map(taskName) ?? [];
  const stranded = data?.Waiting.filter(({ Service }) =>
    here.some((name) => name.startsWith(`${Service}.`)),
  );
  if (!stranded?.length) return null;
  return (
    <Notice tone="warn" title="Some tasks cannot move">
      {stranded
        .map((row) => `${row.Service}, ${plural(row.Tasks, "task")}: ${row.Reason}`)
        .join("\n")}
    </Notice>
  );
}

export function drain(node: ClusterNode): void {
  changeSpec(
    node,
    "node drain",
    { Availability: "drain" },
    {
      verb: "Drain",
      danger: true,
      description: "Its tasks stop and are replaced on other nodes. Standalone containers stay.",
      affects: tasksOn(node),
      preview: () => <Stranded id={node.ID} />,
    },
  );
}

export function pauseNode(node: ClusterNode): void {
  changeSpec(
    node,
    "node update --availability pause",
    { Availability: "pause" },
    {
      verb: "Pause",
      description: "Its tasks keep running, and it gets no new ones.",
    },
  );
}

export function activate(node: ClusterNode): void {
  changeSpec(
    node,
    "node update --availability active",
    { Availability: "active" },
    {
      verb: "Activate",
      description: "It gets new tasks again.",
    },
  );
}

export function promote(node: ClusterNode): void {
  const managers = plural(quorumOf(nodes.value).total + 1, "manager");
  changeSpec(
    node,
    "node promote",
    { Role: "manager" },
    {
      verb: "Promote",
      description: `It gets the cluster's state, with all secrets and the CA's key. The cluster then has ${managers}.`,
    },
  );
}

export function demote(node: ClusterNode): void {
  const affects = [`The quorum: ${plural(quorumOf(nodes.value).total - 1, "manager")} left`];
  if (node.ID === managerId.value) affects.push("This page, which only managers serve");
  changeSpec(
    node,
    "node demote",
    { Role: "worker" },
    {
      verb: "Demote",
      danger: true,
      description: "It becomes a worker.",
      affects,
    },
  );
}

export function editLabels({ ID, Spec }: ClusterNode): void {
  const before = pairLines(Spec.Labels);
  const added = (text: string) =>
    pairLines(parsePairs(text)).filter((pair) => !before.includes(pair));
  const removed = (text: string) =>
    Object.keys(Spec.Labels ?? {}).filter((key) => !Object.hasOwn(parsePairs(text), key));
  openAction({
    title: `Labels of ${nodeName(ID)}`,
    verb: "Save",
    description: "Tasks whose constraints no longer match leave the node.",
    fields: { labels: { ...LABELS_FIELD, initial: before.join("\n") } },
    command: ({ labels }) =>
      cli(
        "node update",
        flag("label-add", added(labels)),
        flag("label-rm", removed(labels)),
        nodeReference(ID),
      ),
    acceptFlag: "--force",
    request: ({ labels }) =>
      describeUpdate(ID, (spec) => {
        const kept = Object.entries(spec.Labels ?? {}).filter(
          ([key]) => !removed(labels).includes(key),
        );
        return { Labels: { ...Object.fromEntries(kept), ...parsePairs(added(labels).join("\n")) } };
      }),
  });
}

export const remove = reportFailure(async (node: ClusterNode) => {
  const plan = await get<UpdateResult>(path`/nodes/v1/${node.ID}/removal`);
  const name = nodeName(node.ID);
  openAction({
    title: `Remove ${name}`,
    verb: "Remove",
    danger: true,
    description: "It has to join again to come back.",
    obstacle: node.Status.State !== "down" && "This node is still up.",
    affects: [`Node ${name}, and access to its volumes and containers`],
    plan,
    preview: previewUsers("node", node.ID),
    command: () => cli("node rm", nodeReference(node.ID)),
    run: async () => {
      await del(path`/nodes/${node.ID}`);
      navigate("/ui/nodes");
    },
  });
});

import { Plus, Server } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Capacity, ClusterNode, NodeStats, Resources } from "@/api/wire";
import { Meter, StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { openDialog } from "@/components/Dialog";
import { Empty } from "@/components/Empty";
import { Segments } from "@/components/Filters";
import { Loading, Notice } from "@/components/Notice";
import { Page } from "@/components/Page";
import { type Column, Table } from "@/components/Table";
import { bytes, cpus } from "@/lib/format";
import { pairLines } from "@/lib/pairs";
import { isRunning, nodeStatus } from "@/live/status";
import { leaderId, nodeName, nodes, nodesById, tasksByNode } from "@/live/store";
import { queryParam } from "@/router/location";
import { adminOnly } from "@/session/rights";
import { NodeLink } from "../common";
import { NODES } from "../history/api";
import { AddNode } from "./AddNode";
import { RebootButton, RebootNotice } from "./Reboots";

export function roleOf(node: ClusterNode): string {
  if (node.ID === leaderId.value) return "Leader";
  return node.Spec.Role === "manager" ? "Manager" : "Worker";
}

const STATS_MS = 10_000;
const HIGH_SHARE = 0.9;

/** A column with the share of a resource that each machine uses now, and what it has. */
function usageColumn(
  title: string,
  field: keyof Capacity,
  stats: ReadonlyMap<string, NodeStats>,
): Column<ClusterNode> {
  const format = field === "CPUs" ? (count: number) => cpus(count * 1e9) : bytes;
  const amount = (resources: Resources | undefined) =>
    ({
      CPUs: (resources?.NanoCPUs ?? 0) / 1e9,
      MemoryBytes: resources?.MemoryBytes,
      DiskBytes: 0,
    })[field];
  const shareOf = ({ ID }: ClusterNode) => {
    const { Usage, Capacity } = stats.get(ID) ?? {};
    return Usage && Capacity?.[field] ? Usage[field] / Capacity[field] : -1;
  };
  return {
    title,
    optional: true,
    width: "148px",
    value: (node) => Math.round(100 * shareOf(node)),
    cell: (node) => {
      const [share, known] = [shareOf(node), stats.get(node.ID)];
      const total = known?.Capacity?.[field] ?? amount(node.Description?.Resources);
      const reserved = amount(node.Reserved);
      const notes = [known?.Error, reserved && `${format(reserved)} reserved`].filter(Boolean);
      return (
        <span class="used" title={notes.join("; ") || undefined}>
          <span>
            {share >= 0 && `${Math.round(100 * share)}% `}
            <span class="muted">{total ? `${share >= 0 ? "of " : ""}${format(total)}` : "–"}</span>
          </span>
          {share >= 0 && <Meter value={share} of={1} tone={share < HIGH_SHARE ? "busy" : "bad"} />}
        </span>
      );
    },
  };
}

export function Nodes() {
  const role = queryParam("role");
  const { data } = useResource<NodeStats[]>(NODES, { everyMs: STATS_MS });
  const stats = new Map(data?.map((row) => [row.ID, row]));
  if (!nodesById.value) return <Loading />;
  const waiting = nodes.value
    .filter(({ Status }) => Status.RebootNeeded)
    .map(({ ID }) => nodeName(ID));
  return (
    <Page
      title="Nodes"
      actions={
        <>
          <RebootButton />
          <Button
            kind="primary"
            icon={Plus}
            denied={adminOnly()}
            onClick={() => openDialog(<AddNode />)}
          >
            Add node
          </Button>
        </>
      }
    >
      <RebootNotice />
      {waiting.length > 0 && <Notice>These nodes need a reboot: {waiting.join(", ")}.</Notice>}
      <Table
        noun="nodes"
        rows={nodes.value.filter((node) => !role || node.Spec.Role === role)}
        rowKey={(node) => node.ID}
        toolbar={
          <Segments
            label="Role"
            param="role"
            options={[
              ["", "All"],
              ["manager", "Managers"],
              ["worker", "Workers"],
            ]}
          />
        }
        empty={
          <Empty icon={Server} title={`No ${role || "node"}s`}>
            {adminOnly()
              ? "You see the nodes of the collections on which you have a grant."
              : "“Add node” shows the command that joins a machine to this cluster."}
          </Empty>
        }
        columns={[
          {
            title: "Name",
            value: ({ ID }) => nodeName(ID),
            cell: ({ ID }) => <NodeLink id={ID} />,
          },
          {
            title: "Status",
            width: "124px",
            value: (node) => nodeStatus(node).label,
            cell: (node) => <StatusBadge status={nodeStatus(node)} />,
          },
          { title: "Role", width: "90px", value: roleOf },
          { title: "Address", optional: true, value: (node) => node.Status.Addr ?? "" },
          {
            title: "Tasks",
            width: "70px",
            optional: true,
            value: (node) => tasksByNode.value.get(node.ID)?.filter(isRunning).length ?? 0,
          },
          usageColumn("CPU", "CPUs", stats),
          usageColumn("Memory", "MemoryBytes", stats),
          usageColumn("Disk", "DiskBytes", stats),
          {
            title: "Labels",
            optional: true,
            value: (node) => pairLines(node.Spec.Labels).join(", "),
          },
        ]}
      />
    </Page>
  );
}

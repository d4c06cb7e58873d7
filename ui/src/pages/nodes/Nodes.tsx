import { Plus, Server } from "lucide-preact";
import type { ClusterNode } from "@/api/types";
import { Meter, StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { openDialog } from "@/components/Dialog";
import { Empty } from "@/components/Empty";
import { Segments } from "@/components/Filters";
import { Loading } from "@/components/Notice";
import { Page } from "@/components/Page";
import { Table } from "@/components/Table";
import { bytes, cpus } from "@/lib/format";
import { pairLines } from "@/lib/pairs";
import { isRunning, nodeStatus } from "@/live/status";
import { leaderId, nodeName, nodes, nodesById, tasksByNode } from "@/live/store";
import { queryParam } from "@/router/location";
import { adminOnly } from "@/session/rights";
import { NodeLink } from "../common";
import { AddNode } from "./AddNode";

export function roleOf(node: ClusterNode): string {
  if (node.ID === leaderId.value) return "Leader";
  return node.Spec.Role === "manager" ? "Manager" : "Worker";
}

/** A node's CPUs or memory, and the share of them that tasks have reserved. */
function Capacity({ node, of }: { node: ClusterNode; of: "NanoCPUs" | "MemoryBytes" }) {
  const format = of === "NanoCPUs" ? cpus : bytes;
  const total = node.Description?.Resources?.[of] ?? 0;
  const reserved = node.Reserved?.[of] ?? 0;
  if (!reserved) return <>{format(total)}</>;
  return (
    <span class="metered" title={`${format(reserved)} reserved`}>
      {format(total)}
      <Meter value={reserved} of={total} />
    </span>
  );
}

export function Nodes() {
  const role = queryParam("role");
  if (!nodesById.value) return <Loading />;
  return (
    <Page
      title="Nodes"
      actions={
        <Button
          kind="primary"
          icon={Plus}
          denied={adminOnly()}
          onClick={() => openDialog(<AddNode />)}
        >
          Add node
        </Button>
      }
    >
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
          {
            title: "CPU",
            optional: true,
            value: (node) => node.Description?.Resources?.NanoCPUs ?? 0,
            cell: (node) => <Capacity node={node} of="NanoCPUs" />,
          },
          {
            title: "Memory",
            optional: true,
            value: (node) => node.Description?.Resources?.MemoryBytes ?? 0,
            cell: (node) => <Capacity node={node} of="MemoryBytes" />,
          },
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

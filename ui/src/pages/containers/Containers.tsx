import { Box, Plus } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { ListedContainer } from "@/api/wire";
import { StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { withCollectionField } from "@/components/collections";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Page } from "@/components/Page";
import { Table } from "@/components/Table";
import { shortImage } from "@/lib/format";
import { sortBy } from "@/lib/lists";
import { nodeName } from "@/live/store";
import { queryParam } from "@/router/location";
import { href } from "@/router/match";
import { denied } from "@/session/rights";
import { NodeLink, RemoveButton, UnreachableNodes } from "../common";
import { cannotCreate, listedNodes, NodeFilter, POLL_MS } from "../local";
import { containerStatus, remove, run } from "./actions";

const rowOf = (listed: ListedContainer) => ({
  ...listed,
  id: listed.Id,
  name: listed.Names[0]?.slice(1) ?? listed.Id,
  node: listed.NodeID ?? queryParam("node"),
  state: listed.State,
});

export function Containers() {
  const containers = useResource<ListedContainer[]>("/containers/json", {
    query: { node: listedNodes(), all: true, filters: { "is-task": ["false"] } },
    everyMs: POLL_MS,
  });
  return (
    <Page
      title="Containers"
      subtitle="Standalone containers. Those of services are listed as their tasks."
      actions={
        <>
          <NodeFilter />
          <Button
            kind="primary"
            icon={Plus}
            denied={cannotCreate("container.create")}
            onClick={withCollectionField("container.create", run)}
          >
            Run container
          </Button>
        </>
      }
    >
      <UnreachableNodes ids={containers.unreachable} />
      <Loaded of={containers}>
        {(rows) => (
          <Table
            noun="containers"
            rows={sortBy(rows.map(rowOf), (row) => row.name)}
            rowKey={(row) => row.id}
            empty={
              <Empty icon={Box} title="No standalone containers">
                Containers from “Run container” or <code>docker run</code> on any node appear here.
              </Empty>
            }
            columns={[
              {
                title: "Name",
                value: (row) => row.name,
                cell: ({ node, id, name }) => <a href={href`/containers/${node}/${id}`}>{name}</a>,
              },
              {
                title: "State",
                width: "112px",
                value: (row) => row.state,
                cell: (row) => <StatusBadge status={containerStatus(row.state)} />,
              },
              {
                title: "Node",
                width: "16%",
                value: (row) => nodeName(row.node),
                cell: (row) => <NodeLink id={row.node} />,
              },
              {
                title: "Image",
                optional: true,
                value: (row) => row.Image,
                cell: (row) => <code>{shortImage(row.Image)}</code>,
              },
              { title: "Status", optional: true, value: (row) => row.Status },
              {
                title: "Actions",
                width: "48px",
                cell: (row) => (
                  <RemoveButton
                    name={row.name}
                    denied={denied("container.remove", row)}
                    onClick={() => remove(row)}
                  />
                ),
              },
            ]}
          />
        )}
      </Loaded>
    </Page>
  );
}

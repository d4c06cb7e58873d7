import { Network as NetworkIcon, Plus } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Network } from "@/api/wire";
import { Button } from "@/components/Button";
import { withCollectionField } from "@/components/collections";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Page } from "@/components/Page";
import { Table } from "@/components/Table";
import { sortBy } from "@/lib/lists";
import { managerId, nodeName } from "@/live/store";
import { href } from "@/router/match";
import { denied } from "@/session/rights";
import { RemoveButton } from "../common";
import { usedByColumn, useUses } from "../uses";
import { create, remove, subnetsOf, traitsOf } from "./network";

export const scopeOf = (network: Network) =>
  network.Scope === "swarm" ? "Cluster" : `Only ${nodeName(managerId.value)}`;

export function Networks() {
  const networks = useResource<Network[]>("/networks", { on: ["network"] });
  const uses = useUses("network");
  return (
    <Page
      title="Networks"
      actions={
        <Button
          kind="primary"
          icon={Plus}
          denied={denied("network.create")}
          onClick={withCollectionField("network.create", create)}
        >
          Create network
        </Button>
      }
    >
      <Loaded of={networks}>
        {(rows) => (
          <Table
            noun="networks"
            rows={sortBy(rows, ({ Scope, Name }) => `${Scope === "swarm" ? 0 : 1} ${Name}`)}
            rowKey={(network) => network.Id}
            empty={
              <Empty
                icon={NetworkIcon}
                title="No networks yet"
                command="swarm network create backend"
              >
                Services on one overlay network reach each other by name, on any node.
              </Empty>
            }
            columns={[
              {
                title: "Name",
                value: (network) => network.Name,
                cell: ({ Id, Name }) => <a href={href`/networks/${Id}`}>{Name}</a>,
              },
              {
                title: "Driver",
                width: "110px",
                optional: true,
                value: (network) => network.Driver,
              },
              { title: "Scope", optional: true, value: scopeOf },
              { title: "Subnet", value: subnetsOf },
              usedByColumn(uses, (network: Network) => network.Id),
              { title: "Options", optional: true, value: traitsOf },
              {
                title: "Actions",
                width: "48px",
                cell: (network) => (
                  <RemoveButton
                    name={network.Name}
                    denied={uses.refusal(network.Id)}
                    onClick={() => remove(network)}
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

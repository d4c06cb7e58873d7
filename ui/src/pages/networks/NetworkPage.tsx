import { useResource } from "@/api/resource";
import type { Network } from "@/api/wire";
import { Labels } from "@/components/Badge";
import { Card, Facts } from "@/components/Card";
import { Time } from "@/components/Time";
import { href, path } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { RemoveButton } from "../common";
import { ObjectPage } from "../ObjectPage";
import { UsedBy, useUses } from "../uses";
import { scopeOf } from "./Networks";
import { remove, subnetsOf, traitsOf } from "./network";

export function NetworkPage({ params: { id = "", tab } }: PageProps) {
  const found = useResource<Network>(path`/networks/${id}`, { on: ["network"] });
  const uses = useUses("network", found.data?.Id ?? id);
  return (
    <ObjectPage
      of={found}
      list={["Networks", "/ui/networks"]}
      base={href`/networks/${id}`}
      tab={tab}
      title={(network) => network.Name}
      actions={(network) => (
        <RemoveButton denied={uses.refusal(network.Id)} onClick={() => remove(network)} />
      )}
    >
      {(network) => (
        <div class="columns">
          <Card title="Network">
            <Facts
              of={{
                Driver: network.Driver,
                Scope: scopeOf(network),
                Subnet: subnetsOf(network),
                Options: traitsOf(network),
                Collection: network.Collection ?? "/",
                Labels: <Labels of={network.Labels} />,
                Created: <Time at={network.Created} />,
                ID: <code>{network.Id}</code>,
              }}
            />
          </Card>
          <UsedBy uses={uses} id={network.Id} />
        </div>
      )}
    </ObjectPage>
  );
}

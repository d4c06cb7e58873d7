import { Plus } from "lucide-preact";
import { del, post } from "@/api/client";
import { useResource } from "@/api/resource";
import type { Domain } from "@/api/wire";
import { openAction } from "@/components/action";
import { Button } from "@/components/Button";
import { withCollectionField } from "@/components/collections";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Page } from "@/components/Page";
import { type Column, Table } from "@/components/Table";
import { cli } from "@/lib/command";
import { services } from "@/live/store";
import { adminOnly } from "@/session/rights";
import { RemoveButton } from "../common";
import { DnsNames } from "./DnsNames";
import { ProxyOffNotice, ProxyStatus, useProxy } from "./ProxyStatus";
import { AddRouteButton, RouteTable } from "./RouteTable";

const DOMAINS = "/proxy/v1/domains";

const assign = withCollectionField("service.create", ({ options = [] }) =>
  openAction({
    title: "Assign a domain",
    verb: "Assign",
    description: "Services in the collection may then route the domain and all names under it.",
    fields: {
      domain: { label: "Domain", placeholder: "shop.example.com", required: true },
      collection: {
        label: "Collection",
        options: [["", "Choose a collection"], ...options.filter(([path]) => path)],
        required: true,
      },
    },
    command: ({ domain, collection }) =>
      cli("domain assign", domain || "DOMAIN", collection || "COLLECTION"),
    run: async ({ domain, collection }) => {
      await post(DOMAINS, { Domain: domain, Collection: collection });
    },
  }),
);

function remove({ Domain: domain, Collection: collection }: Domain) {
  openAction({
    title: `Remove the assignment of ${domain}`,
    verb: "Remove",
    danger: true,
    affects: [`Collection ${collection}, whose users can then add no routes for it`],
    command: () => cli("domain rm", domain),
    run: async () => {
      await del(DOMAINS, { query: { domain } });
    },
  });
}

const COLUMNS: Column<Domain>[] = [
  { title: "Domain", value: (row) => row.Domain },
  { title: "Collection", value: (row) => row.Collection },
  {
    title: "Actions",
    width: "48px",
    cell: (row) => (
      <RemoveButton name={row.Domain} denied={adminOnly()} onClick={() => remove(row)} />
    ),
  },
];

export function Routes() {
  const domains = useResource<Domain[]>(DOMAINS, { on: ["domain"] });
  const proxy = useProxy();
  return (
    <Page
      title="Routes"
      subtitle="HTTPS by host name. Traffic is that of the last 10 seconds, through all nodes."
      actions={
        <>
          <Button icon={Plus} denied={adminOnly()} onClick={assign}>
            Assign domain
          </Button>
          <AddRouteButton services={services.value} />
        </>
      }
    >
      <ProxyOffNotice proxy={proxy.data} />
      <RouteTable />
      {proxy.data?.Enabled && <ProxyStatus proxy={proxy.data} />}
      {proxy.data?.Enabled && <DnsNames proxy={proxy.data} />}
      <Loaded of={domains}>
        {(rows) => (
          <Table
            noun="domains"
            title="Domains"
            prefix="domain-"
            rows={rows}
            rowKey={(row) => row.Domain}
            columns={COLUMNS}
            empty={
              <Empty title="No domains assigned" command="swarm domain assign DOMAIN COLLECTION">
                Users other than administrators can route only the domains of their collections.
              </Empty>
            }
          />
        )}
      </Loaded>
    </Page>
  );
}

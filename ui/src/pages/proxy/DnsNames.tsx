// The DNS names whose records the leader keeps at the nodes that serve.

import { Pencil } from "lucide-preact";
import { post } from "@/api/client";
import type { DnsName, Proxy as ProxyInfo } from "@/api/wire";
import { openAction } from "@/components/action";
import { type Status, StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import type { FieldSpec } from "@/components/Field";
import { filledIn } from "@/components/initial";
import { Notice } from "@/components/Notice";
import { type Column, Table } from "@/components/Table";
import { changedValues } from "@/lib/edits";
import { capitalize } from "@/lib/format";
import { PROXY } from "./api";
import { buildDnsChange, type DnsValues, formatDnsCommand } from "./dns";

const KEPT = "Leave it empty to keep the stored one.";

const FIELDS: Record<keyof DnsValues, FieldSpec> = {
  "dns-name": {
    label: "Names",
    kind: "lines",
    hint: "One on each line, such as example.com or *.example.com.",
  },
  "dns-provider": {
    label: "Provider",
    suggestions: ["cloudflare", "hetzner", "powerdns", "route53"],
    hint: "Its name in dns-lexicon.",
  },
  "dns-credentials": {
    label: "Credentials",
    kind: "lines",
    placeholder: 'auth_token = "…"',
    hint: `The provider's options, one on each line. ${KEPT}`,
  },
  "dns-server": {
    label: "Name server",
    placeholder: "HOST[:PORT]",
    hint: "Instead of a provider: a server that takes updates by RFC 2136.",
  },
  "dns-key-file": { label: "TSIG key", kind: "password", hint: `ALGORITHM:NAME:SECRET. ${KEPT}` },
  "dns-ttl": { label: "TTL", placeholder: "Unchanged; at first 60s" },
};

function edit({ DnsNames, Issuer }: ProxyInfo): void {
  const before: DnsValues = {
    "dns-name": DnsNames.map(({ Name }) => Name).join("\n"),
    "dns-provider": Issuer.DnsProvider,
    "dns-credentials": "",
    "dns-server": Issuer.DnsServer,
    "dns-key-file": "",
    "dns-ttl": "",
  };
  openAction({
    title: "DNS names that follow the nodes",
    verb: "Test and save",
    description: "Their A and AAAA records get the addresses of the nodes whose proxy serves.",
    fields: filledIn(FIELDS, before),
    command: (values) => formatDnsCommand(changedValues(before, values)),
    run: async (values) => {
      await post(PROXY, { Issuer: { Dns: buildDnsChange(changedValues(before, values)) } });
    },
  });
}

function statusOf({ HasFailed, IsPending, Addresses }: DnsName): Status {
  if (HasFailed) return { tone: "bad", label: "Failed" };
  if (IsPending) return { tone: "busy", label: "Pending" };
  return Addresses.length
    ? { tone: "plain", label: "Published" }
    : { tone: "warn", label: "No record" };
}

const COLUMNS: Column<DnsName>[] = [
  { title: "Name", value: ({ Name }) => Name },
  {
    title: "State",
    width: "120px",
    value: (row) => statusOf(row).label,
    cell: (row) => <StatusBadge status={statusOf(row)} />,
  },
  { title: "Addresses", wrap: true, value: ({ Addresses }) => Addresses.join(", ") },
  {
    title: "TTL",
    width: "80px",
    optional: true,
    value: ({ TtlSeconds }) => (TtlSeconds ? `${TtlSeconds} s` : ""),
  },
];

export function DnsNames({ proxy }: { proxy: ProxyInfo }) {
  return (
    <>
      {proxy.DnsProblems.length > 0 && (
        <Notice tone="warn">{proxy.DnsProblems.map(capitalize).join("\n")}</Notice>
      )}
      <Table
        noun="DNS names"
        title="DNS names"
        prefix="dns-"
        rows={proxy.DnsNames}
        rowKey={({ Name }) => Name}
        columns={COLUMNS}
        toolbar={
          <Button small icon={Pencil} onClick={() => edit(proxy)}>
            Edit DNS names
          </Button>
        }
        empty={
          <p class="card-body muted">
            None yet. Swarm can keep DNS records at the nodes that serve, and withdraw a dead one.
          </p>
        }
      />
    </>
  );
}

// The proxy's settings and nodes, which only administrators see.

import { Download, Power, ScrollText, Settings } from "lucide-preact";
import { get } from "@/api/client";
import { useResource } from "@/api/resource";
import type { Certificate, PrivateCA, Proxy as ProxyInfo } from "@/api/wire";
import { openAction } from "@/components/action";
import type { Tone } from "@/components/Badge";
import { StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { download } from "@/components/download";
import { Notice } from "@/components/Notice";
import { Table } from "@/components/Table";
import { reportFailure } from "@/components/Toasts";
import { cli, flag } from "@/lib/command";
import { capitalize } from "@/lib/format";
import { services } from "@/live/store";
import { href } from "@/router/match";
import { adminOnly } from "@/session/rights";
import { NodeLink } from "../common";
import { PROXY } from "./api";
import { configureProxy, disableProxy } from "./settings";

const POLL_MS = 4000;
const TONES: Record<string, Tone> = {
  running: "good",
  pending: "busy",
  failed: "bad",
  down: "bad",
};

export function useProxy() {
  return useResource<ProxyInfo>(adminOnly() ? undefined : PROXY, { everyMs: POLL_MS });
}

export function ProxyOffNotice({ proxy }: { proxy: ProxyInfo | undefined }) {
  if (!proxy || proxy.Enabled) return null;
  return (
    <Notice
      title="The HTTPS proxy is off"
      actions={<Button onClick={() => configureProxy(proxy)}>Enable proxy</Button>}
    >
      It serves host names on the nodes, and gets their certificates.
    </Notice>
  );
}

const saveCa = ({ Certificate }: PrivateCA) =>
  download("swarm-proxy-ca.crt", new Blob([Certificate], { type: "application/x-pem-file" }));

const splitDomains = (text: string) => text.split(/[\s,]+/).filter(Boolean);

/** The root is limited to the reserved suffixes, so other hosts need their domains named. */
const downloadCa = reportFailure(async () => {
  const ca = await get<PrivateCA>(`${PROXY}/ca`);
  const left = (await get<Certificate[]>(`${PROXY}/certificates`)).filter(
    ({ Host, Issuer }) =>
      Issuer === "cluster" && !ca.Domains?.some((domain) => `.${Host}`.endsWith(`.${domain}`)),
  );
  if (!left.length) return saveCa(ca);
  openAction({
    title: "Download the private CA",
    verb: "Download",
    description: `The root is valid for reserved names such as .internal, but not for ${left[0]?.Host} unless you name its domain.`,
    fields: {
      domains: {
        label: "Domains",
        placeholder: "example.com",
        hint: "Whoever imports the root trusts this cluster for them, and all names below them.",
      },
    },
    command: ({ domains }) =>
      cli("proxy ca", ...splitDomains(domains).map((domain) => flag("domain", domain))),
    run: async ({ domains }) => {
      const query = { domains: splitDomains(domains).join(",") };
      saveCa(await get<PrivateCA>(`${PROXY}/ca`, { query }));
    },
  });
});

export function ProxyStatus({ proxy }: { proxy: ProxyInfo }) {
  const { Issuer: issuer } = proxy;
  const disable = () => disableProxy(services.value.flatMap(({ Addresses = [] }) => Addresses));
  return (
    <div class="columns">
      <Card
        title="Proxy"
        actions={
          <>
            <Button small icon={Download} onClick={downloadCa}>
              Private CA
            </Button>
            <Button small icon={Settings} onClick={() => configureProxy(proxy)}>
              Settings
            </Button>
            <Button small icon={Power} onClick={disable}>
              Disable
            </Button>
          </>
        }
      >
        <Facts
          of={{
            Ports: `${proxy.HTTPPort} (HTTP), ${proxy.HTTPSPort} (HTTPS)`,
            Certificates: issuer.Default === "acme" ? issuer.Directory : "From the private CA",
            "Email address": issuer.Email,
            "Runs on": proxy.NodeLabel ? `Nodes with the label ${proxy.NodeLabel}` : "All nodes",
            "Access log": proxy.AccessLog ? "On" : "Off",
          }}
        />
      </Card>
      <Table
        noun="proxy nodes"
        title="Proxy nodes"
        prefix="node-"
        rows={proxy.Nodes}
        rowKey={(node) => node.NodeID}
        empty={<p class="card-body muted">No node has the label, so no proxy runs.</p>}
        columns={[
          {
            title: "Node",
            value: (node) => node.Name,
            cell: (node) => <NodeLink id={node.NodeID} />,
          },
          { title: "IP address", value: (node) => node.Address },
          {
            title: "State",
            wrap: true,
            value: (node) => node.State,
            cell: ({ State, Error: error }) => (
              <>
                <StatusBadge status={{ tone: TONES[State] ?? "plain", label: capitalize(State) }} />
                {error && <p>{capitalize(error)}</p>}
              </>
            ),
          },
          proxy.AccessLog && {
            title: "Actions",
            width: "48px",
            cell: (node) => (
              <Button
                kind="quiet"
                small
                icon={ScrollText}
                label={`Access log of ${node.Name}`}
                href={href`/routes/log/${node.NodeID}`}
              />
            ),
          },
        ]}
      />
    </div>
  );
}

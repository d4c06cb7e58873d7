import { Plus, Webhook as WebhookIcon } from "lucide-preact";
import { del, post } from "@/api/client";
import { useResource } from "@/api/resource";
import type { Delivery, Webhook } from "@/api/wire";
import { openAction } from "@/components/action";
import { Badge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { type Column, Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { cli } from "@/lib/command";
import { shortId } from "@/lib/format";
import { path } from "@/router/match";
import { RemoveButton } from "../../common";
import { addressOf } from "./api";

const POLL = { everyMs: 5000, on: ["image"] };

function add(name: string): void {
  openAction({
    title: `Add a webhook to ${name}`,
    verb: "Add",
    description: "The leader sends a POST for each push and deletion.",
    fields: {
      url: {
        label: "URL",
        required: true,
        hint: "It must be below a target that an administrator has allowed.",
      },
      secret: {
        label: "Secret",
        kind: "password",
        autocomplete: "new-password",
        hint: "With one, each request has the header X-Swarm-Signature.",
      },
    },
    command: ({ url, secret }) =>
      cli("repo webhook add", Boolean(secret) && "--secret-stdin", name, url || "URL"),
    run: async ({ url, secret }) => {
      await post(`${addressOf(name)}/webhooks`, { URL: url, Secret: secret });
    },
  });
}

function remove(name: string, { ID, URL }: Webhook): void {
  openAction({
    title: "Remove a webhook",
    verb: "Remove",
    danger: true,
    affects: [`The webhook ${URL}, with its pending calls`],
    command: () => cli("repo webhook rm", name, ID),
    run: async () => {
      await del(addressOf(name) + path`/webhooks/${ID}`);
    },
  });
}

function deliveryColumns(webhooks: readonly Webhook[]): Column<Delivery>[] {
  const urlOf = (id: string) => webhooks.find(({ ID }) => ID === id)?.URL ?? id;
  return [
    {
      title: "Target",
      value: (row) => (row.WebhookID ? urlOf(row.WebhookID) : `Service ${row.Service}`),
    },
    {
      title: "Event",
      width: "150px",
      optional: true,
      value: (row) => `${row.Action} ${row.Tag || shortId(row.Digest)}`,
    },
    {
      title: "State",
      optional: true,
      width: "90px",
      cell: (row) =>
        row.NextAttemptAt ? <Badge tone="busy">Pending</Badge> : <Badge tone="bad">Failed</Badge>,
    },
    { title: "Attempts", width: "84px", optional: true, value: (row) => row.Attempts },
    { title: "Since", width: "130px", optional: true, cell: (row) => <Time at={row.CreatedAt} /> },
    { title: "Error", width: "40%", wrap: true, value: (row) => row.Error },
  ];
}

export function Webhooks({ name }: { name: string }) {
  const webhooks = useResource<Webhook[]>(`${addressOf(name)}/webhooks`, POLL);
  const deliveries = useResource<Delivery[]>(`${addressOf(name)}/deliveries`, POLL);
  return (
    <>
      <Loaded of={webhooks}>
        {(rows) => (
          <Table
            title="Webhooks"
            noun="webhooks"
            rows={rows}
            rowKey={(row) => row.ID}
            toolbar={
              <Button small icon={Plus} onClick={() => add(name)}>
                Add webhook
              </Button>
            }
            columns={[
              { title: "URL", value: (row) => row.URL },
              {
                title: "Signed",
                width: "80px",
                optional: true,
                value: (row) => (row.IsSigned ? "Yes" : "No"),
              },
              { title: "Pending", width: "80px", optional: true, value: (row) => row.Pending },
              { title: "Failed", width: "70px", value: (row) => row.Failed },
              {
                title: "Actions",
                width: "48px",
                cell: (row) => <RemoveButton name={row.URL} onClick={() => remove(name, row)} />,
              },
            ]}
            empty={
              <Empty icon={WebhookIcon} title="No webhooks">
                A webhook tells another system of each push and deletion.
              </Empty>
            }
          />
        )}
      </Loaded>
      <Loaded of={deliveries}>
        {(rows) =>
          rows.length > 0 && (
            <Table
              title="Calls and service updates that have not succeeded"
              noun="deliveries"
              prefix="deliveries-"
              rows={rows}
              rowKey={(row) =>
                [row.WebhookID, row.Service, row.CreatedAt, row.Tag, row.Digest].join(" ")
              }
              columns={deliveryColumns(webhooks.data ?? [])}
              empty={null}
            />
          )
        }
      </Loaded>
    </>
  );
}

// The URLs that webhooks may call.

import { Plus, Webhook } from "lucide-preact";
import { post } from "@/api/client";
import { useResource } from "@/api/resource";
import type { Targets as AllowedTargets } from "@/api/wire";
import { openAction } from "@/components/action";
import { Button } from "@/components/Button";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Table } from "@/components/Table";
import { cli } from "@/lib/command";
import { RemoveButton } from "../../common";

const TARGETS = "/registry/v1/webhook-targets";
const POLL_MS = 10_000;

function allow(): void {
  openAction({
    title: "Allow a target of webhooks",
    verb: "Allow",
    description:
      "Users can then have the leader send requests to this URL and those below it, from inside your network.",
    fields: { url: { label: "URL", required: true, placeholder: "https://ci.example.com/hooks" } },
    command: ({ url }) => cli("repo webhook allow", url || "URL"),
    run: async ({ url }) => {
      await post(TARGETS, { Add: [url] });
    },
  });
}

function disallow(url: string): void {
  openAction({
    title: "Disallow a target of webhooks",
    verb: "Disallow",
    danger: true,
    affects: [`The webhooks below ${url}, unless another target covers them`],
    command: () => cli("repo webhook disallow", url),
    run: async () => {
      await post(TARGETS, { Remove: [url] });
    },
  });
}

export function Targets() {
  return (
    <Loaded of={useResource<AllowedTargets>(TARGETS, { everyMs: POLL_MS })}>
      {({ Targets }) => (
        <Table
          title="Targets of webhooks"
          noun="targets"
          prefix="targets-"
          rows={Targets}
          rowKey={(url) => url}
          toolbar={
            <Button small icon={Plus} onClick={allow}>
              Allow target
            </Button>
          }
          columns={[
            { title: "URL", value: (url) => url },
            {
              title: "Actions",
              width: "48px",
              cell: (url) => <RemoveButton name={url} onClick={() => disallow(url)} />,
            },
          ]}
          empty={
            <Empty icon={Webhook} title="No target is allowed">
              Repositories can have webhooks only to the URLs listed here.
            </Empty>
          }
        />
      )}
    </Loaded>
  );
}

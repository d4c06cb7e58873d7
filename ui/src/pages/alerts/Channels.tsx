import { Megaphone, Plus, Send } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Channel } from "@/api/wire";
import { Button } from "@/components/Button";
import { withCollectionField } from "@/components/collections";
import { Empty } from "@/components/Empty";
import { Loaded, Notice } from "@/components/Notice";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { denied } from "@/session/rights";
import { RemoveButton } from "../common";
import { addChannel, removeChannel, testChannel } from "./actions";
import { CHANNELS, POLL } from "./api";

export function Channels() {
  return (
    <Loaded of={useResource<Channel[]>(CHANNELS, POLL)}>
      {(rows) => (
        <>
          {rows
            .filter((row) => row.LastError)
            .map((row) => (
              <Notice key={row.ID} tone="bad" title={`Messages to ${row.Name} fail`}>
                {row.LastError}
              </Notice>
            ))}
          <Table
            title="Channels"
            noun="channels"
            rows={rows}
            rowKey={(row) => row.ID}
            toolbar={
              <Button
                small
                icon={Plus}
                denied={denied("channel.create")}
                onClick={withCollectionField("channel.create", addChannel)}
              >
                Add channel
              </Button>
            }
            empty={
              <Empty
                icon={Megaphone}
                title="No channels yet"
                command="swarm alert channel add NAME --url-stdin < FILE"
              >
                A channel sends alerts to a chat, by mail, or to a webhook.
              </Empty>
            }
            columns={[
              { title: "Name", value: (row) => row.Name },
              { title: "Kind", value: (row) => row.Kind },
              { title: "Collection", optional: true, value: (row) => row.Collection },
              { title: "Author", optional: true, value: (row) => row.Author },
              { title: "Logs", optional: true, value: (row) => (row.Logs ? "Yes" : "No") },
              { title: "Pending", optional: true, value: (row) => row.Pending },
              {
                title: "Last sent",
                optional: true,
                value: (row) => row.LastSentAt,
                cell: (row) => <Time at={row.LastSentAt} />,
              },
              {
                title: "Actions",
                width: "84px",
                cell: (row) => (
                  <>
                    <Button
                      kind="quiet"
                      small
                      icon={Send}
                      label={`Test ${row.Name}`}
                      denied={denied("channel.test", row)}
                      onClick={() => testChannel(row)}
                    />
                    <RemoveButton
                      name={row.Name}
                      denied={denied("channel.remove", row)}
                      onClick={() => removeChannel(row)}
                    />
                  </>
                ),
              },
            ]}
          />
        </>
      )}
    </Loaded>
  );
}

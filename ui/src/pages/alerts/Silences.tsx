import { Bell, BellOff } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Silence } from "@/api/wire";
import { Button } from "@/components/Button";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { nodeName, nodes, services } from "@/live/store";
import { denied } from "@/session/rights";
import { ObjectLink } from "./AlertList";
import { endSilence, silence } from "./actions";
import { POLL, SILENCES } from "./api";

function add(): void {
  silence("", [
    ...nodes.value.map(({ ID }) => `node/${nodeName(ID)}`),
    ...services.value.map(({ Name }) => `service/${Name}`),
  ]);
}

export function Silences() {
  return (
    <Loaded of={useResource<Silence[]>(SILENCES, POLL)}>
      {(rows) => (
        <Table
          title="Silences"
          noun="silences"
          rows={rows}
          rowKey={(row) => row.Object}
          toolbar={
            <Button small icon={BellOff} denied={denied("alert.silence")} onClick={add}>
              Add silence
            </Button>
          }
          empty={
            <Empty icon={Bell} title="Nothing is silenced">
              Silence a node or service before you work on it.
            </Empty>
          }
          columns={[
            {
              title: "Object",
              value: (row) => row.Object,
              cell: (row) => <ObjectLink object={row.Object} />,
            },
            { title: "Ends", value: (row) => row.Until, cell: (row) => <Time at={row.Until} /> },
            { title: "By", optional: true, value: (row) => row.Author },
            { title: "Collection", optional: true, value: (row) => row.Collection },
            {
              title: "Actions",
              width: "48px",
              cell: (row) => (
                <Button
                  kind="quiet"
                  small
                  icon={Bell}
                  label={`End the silence of ${row.Object}`}
                  denied={denied("alert.silence", row)}
                  onClick={() => endSilence(row.Object)}
                />
              ),
            },
          ]}
        />
      )}
    </Loaded>
  );
}

// What the loss of each node would do to an application.

import { useResource } from "@/api/resource";
import type { Fate } from "@/api/wire";
import { StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Loaded } from "@/components/Notice";
import { type Column, Table } from "@/components/Table";
import { reportFailure } from "@/components/Toasts";
import { EFFECTS, explain } from "./fates";
import { replicate } from "./replicate";

const REFRESH_MS = 30_000;

const COLUMNS: Column<Fate>[] = [
  { title: "Node", width: "160px", value: ({ Node }) => Node },
  {
    title: "Application",
    width: "130px",
    value: ({ Effect }) => Effect,
    cell: ({ Effect }) => <StatusBadge status={EFFECTS[Effect]} />,
  },
  { title: "Details", wrap: true, value: explain },
];

const lacksCopy = ({ Reasons, LostVolumes }: Fate) =>
  LostVolumes.length > 0 || Reasons.some(({ Weakness }) => ["volume", "copy"].includes(Weakness));

/** `denied` is why the user may not replicate a stack's volumes. */
export function Survival(props: { of: { stack: string } | { service: string }; denied?: string }) {
  const { of, denied } = props;
  const fates = useResource<Fate[]>("/applications/v1/survival", {
    query: of,
    everyMs: REFRESH_MS,
  });
  return (
    <Loaded of={fates}>
      {(rows) =>
        rows.length > 0 && (
          <Table
            noun="nodes"
            title="If a node dies"
            prefix="fate"
            toolbar={
              "stack" in of &&
              rows.some(lacksCopy) && (
                <Button small denied={denied} onClick={reportFailure(() => replicate(of.stack))}>
                  Replicate volumes
                </Button>
              )
            }
            rows={rows}
            columns={COLUMNS}
            rowKey={({ Node }) => Node}
            empty={null}
          />
        )
      }
    </Loaded>
  );
}

// What the loss of each node would do to an application.

import { useResource } from "@/api/resource";
import type { Fate } from "@/api/wire";
import { type Status, StatusBadge } from "@/components/Badge";
import { Loaded } from "@/components/Notice";
import { type Column, Table } from "@/components/Table";
import { capitalize } from "@/lib/format";

const REFRESH_MS = 30_000;
const EFFECTS: Record<Fate["Effect"], Status> = {
  "goes-on": { tone: "good", label: "Goes on" },
  "fails-over": { tone: "plain", label: "Fails over" },
  stops: { tone: "warn", label: "Stops" },
};

function explain({ Effect, LossSeconds, LostVolumes, Reasons }: Fate): string {
  if (Effect === "goes-on") return "";
  if (Effect === "stops") {
    const remedies = new Set(Reasons.map(({ Remedy }) => `${capitalize(Remedy)}.`));
    return `${capitalize(Reasons.map(({ Text }) => Text).join("; "))}. ${[...remedies].join(" ")}`;
  }
  const losses = LostVolumes.map((name) => `the content of volume ${name}`);
  if (LossSeconds) losses.unshift(`up to ${LossSeconds} s of writes`);
  return `It loses ${losses.join(" and ") || "no data"}.`;
}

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

export function Survival({ of }: { of: { stack: string } | { service: string } }) {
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

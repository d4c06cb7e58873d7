import { useResource } from "@/api/resource";
import type { ReplicatedVolume, VolumeList } from "@/api/wire";
import { Meter, StatusBadge } from "@/components/Badge";
import { type Column, Table } from "@/components/Table";
import { href } from "@/router/match";
import { POLL_MS } from "../local";
import { type Uses, usedByColumn } from "../uses";
import { DRIVER, describeSpace, describeStandbys, VOLUMES, volumeStatus } from "./api";

export const COPIES_POLL_MS = 1500;

/** Asks for the copies only if there are such volumes: the request loads their code on the leader. */
export function useReplicatedVolumes() {
  const listed = useResource<VolumeList>("/volumes", {
    query: { filters: { driver: [DRIVER] } },
    everyMs: POLL_MS,
  });
  const exist = listed.data?.Volumes?.some(({ Scope }) => Scope === "global");
  const { data = [], error } = useResource<ReplicatedVolume[]>(exist ? VOLUMES : undefined, {
    everyMs: COPIES_POLL_MS,
  });
  return { rows: data, error };
}

export function Space({ volume }: { volume: ReplicatedVolume }) {
  return (
    <span class="usage">
      {describeSpace(volume)}
      <Meter value={volume.UsedBytes ?? 0} of={volume.SizeBytes} />
    </span>
  );
}

const COLUMNS: Column<ReplicatedVolume>[] = [
  {
    title: "Name",
    value: ({ Name }) => Name,
    cell: (volume) => (
      <>
        <a href={href`/volumes/-/${volume.Name}`}>{volume.Name}</a>
        <small class="second-line">{describeStandbys(volume)}</small>
      </>
    ),
  },
  {
    title: "State",
    width: "164px",
    value: (volume) => volumeStatus(volume).label,
    cell: (volume) => <StatusBadge status={volumeStatus(volume)} />,
  },
  { title: "Owner", width: "14%", optional: true, value: ({ Owner }) => Owner || "–" },
  {
    title: "Standbys",
    width: "28%",
    optional: true,
    wrap: true,
    value: (volume) => describeStandbys(volume) || "None",
  },
  {
    title: "Used",
    width: "180px",
    optional: true,
    value: ({ UsedBytes }) => UsedBytes ?? 0,
    cell: (volume) => <Space volume={volume} />,
  },
];

export function ReplicatedTable({ rows, uses }: { rows: ReplicatedVolume[]; uses: Uses }) {
  if (!rows.length) return null;
  return (
    <Table
      noun="replicated volumes"
      title="Replicated volumes"
      prefix="replicated-"
      rows={rows}
      rowKey={({ Name }) => Name}
      columns={[...COLUMNS, usedByColumn<ReplicatedVolume>(uses, ({ Name }) => Name)]}
      empty={null}
    />
  );
}

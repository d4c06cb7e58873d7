import { Archive, Database, Plus } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { STACK_LABEL } from "@/api/labels";
import type { ListedVolume as Row, Volume } from "@/api/wire";
import { Button } from "@/components/Button";
import { withCollectionField } from "@/components/collections";
import { Empty } from "@/components/Empty";
import { Loaded, Notice } from "@/components/Notice";
import { Page } from "@/components/Page";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { capitalize } from "@/lib/format";
import { sortBy } from "@/lib/lists";
import { nodeName } from "@/live/store";
import { queryParam } from "@/router/location";
import { href } from "@/router/match";
import { denied } from "@/session/rights";
import { NodeLink, RemoveButton } from "../common";
import { cannotCreate, NodeFilter } from "../local";
import { create as createReplicated } from "../replication/actions";
import { DRIVER } from "../replication/api";
import { ReplicatedTable, useReplicatedVolumes } from "../replication/ReplicatedTable";
import { type Uses, usedByColumn, useUses } from "../uses";
import { VolumeUsers } from "./VolumeUsers";
import { create, remove, useVolumes } from "./volume";

const nodeOf = (volume: Row) => volume.NodeID;
const keyOf = (volume: Row) => `${volume.NodeID}/${volume.Name}`;

export function Volumes() {
  return (
    <Page
      title="Volumes"
      actions={
        <>
          <NodeFilter />
          <Button
            icon={Plus}
            denied={denied("volume.create")}
            onClick={withCollectionField("volume.create", createReplicated)}
          >
            Create replicated volume
          </Button>
          <Button
            kind="primary"
            icon={Plus}
            denied={cannotCreate("volume.create")}
            onClick={withCollectionField("volume.create", create)}
          >
            Create volume
          </Button>
        </>
      }
    >
      <VolumeTables
        empty={
          <Empty icon={Database} title="No volumes yet" command="swarm volume create data">
            A volume keeps files on one node. A task that mounts a new one creates it.
          </Empty>
        }
      />
    </Page>
  );
}

interface TablesProps {
  isWanted?: (volume: { Name: string; Labels?: Volume["Labels"] }) => boolean;
  empty: ComponentChildren;
}

/** The cluster's replicated volumes, and the other volumes of the nodes. */
export function VolumeTables({ isWanted = () => true, empty }: TablesProps) {
  const volumes = useVolumes();
  const uses = useUses("volume");
  const replicated = useReplicatedVolumes();
  const node = queryParam("node");
  const isShown = (id: string) => !node || id === node;
  const records = (volumes.data?.Volumes ?? []).filter(
    (row) => isShown(row.NodeID) && isWanted(row),
  );
  const silent = volumes.unreachable?.filter(isShown) ?? [];
  // Each node lists its copy. One that the cluster no longer knows stays among the node's volumes.
  const known = new Set(replicated.rows.map(({ Name }) => Name));
  const isCopy = ({ Name, Driver }: Row) => Driver === DRIVER && known.has(Name);
  const copied = new Set(records.filter(isCopy).map(({ Name }) => Name));
  const shared = replicated.rows.filter(
    (volume) =>
      (isWanted(volume) || copied.has(volume.Name)) &&
      (!node || volume.Copies.some(({ NodeID }) => NodeID === node)),
  );
  const local = records.filter((volume) => !isCopy(volume));
  return (
    <>
      {silent.length > 0 && (
        <Notice tone="warn">
          This may be outdated: there is no response from {silent.map(nodeName).join(", ")}.
        </Notice>
      )}
      {replicated.error && <Notice tone="warn">{capitalize(replicated.error)}</Notice>}
      <ReplicatedTable rows={shared} uses={uses} />
      <Loaded of={volumes}>
        {() =>
          (local.length > 0 || !shared.length) && (
            <VolumeTable rows={local} uses={uses} empty={empty} />
          )
        }
      </Loaded>
    </>
  );
}

function VolumeTable({ rows, uses, empty }: { rows: Row[]; uses: Uses; empty: ComponentChildren }) {
  return (
    <Table
      noun="volumes"
      rows={sortBy(rows, (volume) => `${volume.Name} ${nodeName(nodeOf(volume))}`)}
      rowKey={keyOf}
      empty={empty}
      columns={[
        {
          title: "Name",
          value: (volume) => volume.Name,
          cell: (volume) => (
            <a href={href`/volumes/${nodeOf(volume)}/${volume.Name}`}>{volume.Name}</a>
          ),
        },
        {
          title: "Node",
          width: "14%",
          value: (volume) => nodeName(nodeOf(volume)),
          cell: (volume) => <NodeLink id={nodeOf(volume)} />,
        },
        {
          ...usedByColumn(uses, keyOf),
          width: "24%",
          optional: false,
          cell: (volume) => <VolumeUsers use={uses.of(keyOf(volume))} last={volume.Use} />,
        },
        { title: "Driver", width: "9%", optional: true, value: (volume) => volume.Driver },
        {
          title: "Stack",
          width: "11%",
          optional: true,
          value: (volume) => volume.Labels?.[STACK_LABEL] ?? "",
        },
        {
          title: "Created",
          width: "140px",
          optional: true,
          value: (volume) => Date.parse(volume.CreatedAt),
          cell: (volume) => <Time at={volume.CreatedAt} />,
        },
        {
          title: "Actions",
          width: "80px",
          cell: (volume) => (
            <>
              {!denied("backup.list", volume) && (
                <Button
                  kind="quiet"
                  small
                  icon={Archive}
                  label={`Backups of ${volume.Name}`}
                  href={href`/backups/${volume.Name}?node=${nodeOf(volume)}`}
                />
              )}
              <RemoveButton
                name={volume.Name}
                denied={uses.refusal(keyOf(volume))}
                onClick={() => remove(nodeOf(volume), volume)}
              />
            </>
          ),
        },
      ]}
    />
  );
}

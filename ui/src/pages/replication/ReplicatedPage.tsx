import { Archive, ArrowRightLeft, Camera, Database, Settings } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Copy, Operation, ReplicatedVolume } from "@/api/wire";
import { Labels, StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { Empty } from "@/components/Empty";
import { Notice } from "@/components/Notice";
import { type Link, Page } from "@/components/Page";
import { type Column, Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { bytes, capitalize } from "@/lib/format";
import { nodesById } from "@/live/store";
import { href, path } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { denied } from "@/session/rights";
import { Inspect, Missing, NodeLink, RemoveButton } from "../common";
import { UsedBy, type Uses, useUses } from "../uses";
import * as actions from "./actions";
import { describeFailover, formatAge, OPERATIONS, stateStatus, VOLUMES, volumeStatus } from "./api";
import { COPIES_POLL_MS, Space } from "./ReplicatedTable";

const LIST: Link = ["Volumes", "/ui/volumes"];
const OPERATIONS_SHOWN_MAX = 5;
const SNAPSHOT_KINDS: Record<string, string> = {
  manual: "Taken by hand",
  update: "Before an update",
  replaced: "Before a restore",
  unsent: "Unsent writes of a former owner",
};

export function ReplicatedPage({ params: { name = "", tab } }: PageProps) {
  const { data, error } = useResource<ReplicatedVolume[]>(VOLUMES, {
    query: { name },
    everyMs: COPIES_POLL_MS,
    isCached: false,
  });
  const uses = useUses("volume", name);
  const volume = data?.[0];
  if (!volume) {
    if (error) return <Notice tone="bad">{capitalize(error)}</Notice>;
    return <Missing noun="volume" name={name} list={LIST} isKnown={data} />;
  }
  const base = href`/volumes/-/${name}`;
  return (
    <Page
      title={name}
      crumbs={[LIST]}
      badge={<StatusBadge status={volumeStatus(volume)} />}
      actions={<Actions volume={volume} uses={uses} />}
      tabs={[
        ["Details", base],
        ["Inspect", `${base}/inspect`],
      ]}
    >
      {error && <Notice tone="warn">{capitalize(error)}</Notice>}
      {tab === "inspect" ? (
        <Inspect path={path`/volumes/${name}`} />
      ) : (
        <Details volume={volume} uses={uses} />
      )}
    </Page>
  );
}

function Actions({ volume, uses }: { volume: ReplicatedVolume; uses: Uses }) {
  return (
    <>
      <Button
        icon={Settings}
        denied={denied("volume.update", volume)}
        onClick={() => actions.update(volume)}
      >
        Options
      </Button>
      <Button
        icon={ArrowRightLeft}
        denied={denied("volume.migrate", volume)}
        onClick={() => actions.migrate(volume)}
      >
        Migrate
      </Button>
      {!denied("backup.list", volume) && (
        <Button icon={Archive} href={href`/backups/${volume.Name}`}>
          Backups
        </Button>
      )}
      <RemoveButton denied={uses.refusal(volume.Name)} onClick={() => actions.remove(volume)} />
    </>
  );
}

function Details({ volume, uses }: { volume: ReplicatedVolume; uses: Uses }) {
  const isDown = volume.State === "unavailable";
  const promote = isDown && !volume.Obstacles?.length && (
    <Button denied={denied("volume.promote", volume)} onClick={() => actions.promote(volume)}>
      Promote a copy
    </Button>
  );
  return (
    <>
      {(isDown || volume.Problems.length > 0) && (
        <Notice tone={isDown ? "bad" : "warn"} actions={promote}>
          {volume.Problems.map(capitalize).join("\n") || `The owner ${volume.Owner} is down.`}
        </Notice>
      )}
      <div class="columns">
        <Card title="Replicated volume">
          <Facts
            of={{
              Owner: volume.Owner || "None yet",
              "Used, with snapshots": <Space volume={volume} />,
              Options: <Labels of={volume.Options} />,
              "If the owner dies": describeFailover(volume),
              Collection: volume.Collection || "/",
            }}
          />
        </Card>
        <UsedBy uses={uses} id={volume.Name} />
      </div>
      <Operations name={volume.Name} />
      <Table
        noun="copies"
        title="Copies"
        prefix="copies-"
        rows={volume.Copies}
        rowKey={({ NodeID }) => NodeID}
        columns={COPY_COLUMNS}
        empty={<Empty icon={Database} title="No node has a copy yet" />}
      />
      <Snapshots volume={volume} />
    </>
  );
}

function describeAge({ Role, AgeSeconds }: Copy): string {
  if (Role === "owner") return "–";
  return AgeSeconds === null ? "Unknown" : formatAge(AgeSeconds);
}

const COPY_COLUMNS: Column<Copy>[] = [
  {
    title: "Node",
    cell: ({ NodeID, Node, Role }) => (
      <>
        {nodesById.value?.has(NodeID) ? <NodeLink id={NodeID} /> : Node}
        <small class="second-line">{capitalize(Role)}</small>
      </>
    ),
  },
  { title: "Role", width: "14%", optional: true, cell: ({ Role }) => capitalize(Role) },
  {
    title: "State",
    width: "40%",
    wrap: true,
    cell: (copy) => (
      <div class="alert-text">
        <StatusBadge status={stateStatus(copy)} />
        {copy.Error && <p class="muted">{capitalize(copy.Error)}</p>}
      </div>
    ),
  },
  { title: "Age", width: "100px", cell: describeAge },
  {
    title: "Used",
    width: "110px",
    optional: true,
    cell: ({ UsedBytes }) => (UsedBytes ? bytes(UsedBytes) : "–"),
  },
];

function Snapshots({ volume }: { volume: ReplicatedVolume }) {
  const cannotChange = denied("volume.snapshot", volume);
  return (
    <Table
      noun="snapshots"
      title="Snapshots"
      prefix="snapshots-"
      rows={[...volume.Snapshots].reverse()}
      rowKey={({ Name }) => Name}
      toolbar={
        <Button icon={Camera} denied={cannotChange} onClick={() => actions.takeSnapshot(volume)}>
          Take snapshot
        </Button>
      }
      empty={<Empty icon={Camera} title="No snapshots yet" />}
      columns={[
        { title: "Name", wrap: true, value: ({ Name }) => Name },
        { title: "Kind", optional: true, value: ({ Kind }) => SNAPSHOT_KINDS[Kind] ?? Kind },
        { title: "Nodes", width: "18%", optional: true, value: ({ Nodes }) => Nodes.join(", ") },
        {
          title: "Taken",
          width: "140px",
          optional: true,
          value: ({ CreatedAt }) => CreatedAt,
          cell: ({ CreatedAt }) => <Time at={CreatedAt} />,
        },
        {
          title: "Actions",
          width: "136px",
          cell: (snapshot) => (
            <>
              <Button
                small
                label={`Restore ${snapshot.Name}`}
                denied={denied("volume.restore", volume)}
                onClick={() => actions.restoreSnapshot(volume, snapshot)}
              >
                Restore
              </Button>
              <RemoveButton
                name={snapshot.Name}
                denied={cannotChange}
                onClick={() => actions.removeSnapshot(volume, snapshot)}
              />
            </>
          ),
        },
      ]}
    />
  );
}

function Operations({ name }: { name: string }) {
  const { data = [] } = useResource<Operation[]>(OPERATIONS, { everyMs: COPIES_POLL_MS });
  const rows = data.filter(({ Volumes }) => Volumes.includes(name)).slice(0, OPERATIONS_SHOWN_MAX);
  if (!rows.length) return null;
  return (
    <Table
      noun="operations"
      title="Recent operations"
      rows={rows}
      rowKey={({ ID }) => ID}
      empty={null}
      columns={[
        { title: "Kind", width: "110px", optional: true, cell: ({ Kind }) => capitalize(Kind) },
        {
          title: "State",
          width: "120px",
          cell: (row) => <StatusBadge status={stateStatus(row)} />,
        },
        { title: "Step or result", wrap: true, cell: ({ Message }) => capitalize(Message) },
      ]}
    />
  );
}

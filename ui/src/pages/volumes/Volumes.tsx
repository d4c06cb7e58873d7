import { Archive, Database, Plus } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useResource } from "@/api/resource";
import { STACK_LABEL } from "@/api/types";
import { Button } from "@/components/Button";
import { withCollectionField } from "@/components/collections";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Page } from "@/components/Page";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { sortBy } from "@/lib/lists";
import { nodeName } from "@/live/store";
import { queryParam } from "@/router/location";
import { href } from "@/router/match";
import { denied } from "@/session/rights";
import { NodeLink, RemoveButton, UnreachableNodes } from "../common";
import { cannotCreate, listedNodes, NodeFilter, POLL_MS } from "../local";
import { create, remove, type Volume } from "./volume";

type Row = Volume & { NodeID?: string };

const nodeOf = (volume: Row) => volume.NodeID ?? queryParam("node");

export function useVolumes() {
  return useResource<{ Volumes: Row[] | null }>("/volumes", {
    query: { node: listedNodes() },
    everyMs: POLL_MS,
  });
}

export function Volumes() {
  const volumes = useVolumes();
  return (
    <Page
      title="Volumes"
      actions={
        <>
          <NodeFilter />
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
      <UnreachableNodes ids={volumes.unreachable} />
      <Loaded of={volumes}>
        {(found) => (
          <VolumeTable
            rows={found.Volumes ?? []}
            empty={
              <Empty icon={Database} title="No volumes yet" command="swarm volume create data">
                A volume keeps files on one node. A task that mounts a new one creates it.
              </Empty>
            }
          />
        )}
      </Loaded>
    </Page>
  );
}

export function VolumeTable({ rows, empty }: { rows: Row[]; empty: ComponentChildren }) {
  return (
    <Table
      noun="volumes"
      rows={sortBy(rows, (volume) => `${volume.Name} ${nodeName(nodeOf(volume))}`)}
      rowKey={(volume) => `${nodeOf(volume)} ${volume.Name}`}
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
          width: "22%",
          value: (volume) => nodeName(nodeOf(volume)),
          cell: (volume) => <NodeLink id={nodeOf(volume)} />,
        },
        { title: "Driver", width: "12%", optional: true, value: (volume) => volume.Driver },
        {
          title: "Stack",
          width: "16%",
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
                denied={denied("volume.remove", volume)}
                onClick={() => remove(nodeOf(volume), volume)}
              />
            </>
          ),
        },
      ]}
    />
  );
}

import { Archive } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Volume } from "@/api/wire";
import { Labels } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { Time } from "@/components/Time";
import { href, path } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { denied } from "@/session/rights";
import { NodeLink, RemoveButton } from "../common";
import { POLL_MS } from "../local";
import { ObjectPage } from "../ObjectPage";
import { useUses } from "../uses";
import { VolumeUsers } from "./VolumeUsers";
import { remove, useVolumes } from "./volume";

export function VolumePage({ params: { node = "", name = "", tab } }: PageProps) {
  const own = useResource<Volume>(path`/volumes/${name}`, { query: { node }, everyMs: POLL_MS });
  const key = `${node}/${name}`;
  const uses = useUses("volume", key);
  const all = useVolumes();
  const listed = all.data?.Volumes?.find((row) => row.NodeID === node && row.Name === name);
  return (
    <ObjectPage
      of={listed && all.unreachable?.includes(node) ? { ...all, data: listed } : own}
      list={["Volumes", "/ui/volumes"]}
      base={href`/volumes/${node}/${name}`}
      tab={tab}
      title={(volume) => volume.Name}
      actions={(volume) => (
        <>
          {!denied("backup.list", volume) && (
            <Button icon={Archive} href={href`/backups/${name}?node=${node}`}>
              Backups
            </Button>
          )}
          <RemoveButton denied={uses.refusal(key)} onClick={() => remove(node, volume)} />
        </>
      )}
    >
      {(volume) => (
        <div class="columns">
          <Card title="Volume">
            <Facts
              of={{
                Node: <NodeLink id={node} />,
                Driver: volume.Driver,
                Options: volume.Options && <Labels of={volume.Options} />,
                Path: volume.Mountpoint && <code>{volume.Mountpoint}</code>,
                Collection: volume.Collection ?? "/",
                Labels: <Labels of={volume.Labels} />,
                Created: <Time at={volume.CreatedAt} />,
              }}
            />
          </Card>
          <Card title="Use">
            <Facts
              of={{
                "Used by": <VolumeUsers use={uses.of(key)} last={listed?.Use} />,
                "Last started, stopped or filled": listed?.Use?.UsedAt && (
                  <Time at={listed.Use.UsedAt} />
                ),
                Content: listed?.Use?.Origin,
                ID: listed?.Use?.ID && <code>{listed.Use.ID}</code>,
              }}
            />
          </Card>
        </div>
      )}
    </ObjectPage>
  );
}

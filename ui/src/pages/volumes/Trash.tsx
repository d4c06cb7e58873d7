import { Trash2 } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Trash as TrashList } from "@/api/wire";
import { Button } from "@/components/Button";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Page } from "@/components/Page";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { bytes } from "@/lib/format";
import { denied } from "@/session/rights";
import { UnreachableNodes } from "../common";
import { POLL_MS } from "../local";
import { purgeTrashed, restoreTrashed, TRASH } from "./removal";

export function Trash() {
  const trash = useResource<TrashList>(TRASH, { everyMs: POLL_MS });
  return (
    <Page title="Trash" subtitle="Removed volumes stay on their nodes until they expire.">
      <UnreachableNodes ids={trash.data?.UnreachableNodes} />
      <Loaded of={trash}>
        {({ Volumes }) => (
          <Table
            noun="removed volumes"
            rows={Volumes}
            rowKey={(volume) => volume.ID}
            empty={<Empty icon={Trash2} title="The trash is empty" />}
            columns={[
              {
                title: "Volume",
                value: ({ Name, Origin }) => (Origin ? `${Origin} (${Name})` : Name),
              },
              {
                title: "Node",
                width: "14%",
                optional: true,
                value: ({ Nodes }) => Nodes.join(", "),
              },
              {
                title: "Size",
                width: "96px",
                optional: true,
                value: ({ Size }) => Size,
                cell: ({ Size }) => (Size < 0 ? "–" : bytes(Size)),
              },
              {
                title: "Removed",
                width: "130px",
                optional: true,
                value: ({ RemovedAt }) => RemovedAt,
                cell: ({ RemovedAt }) => <Time at={RemovedAt} />,
              },
              {
                title: "Expires",
                width: "110px",
                value: ({ ExpiresAt }) => ExpiresAt,
                cell: ({ ExpiresAt }) => <Time at={ExpiresAt} />,
              },
              {
                title: "Actions",
                width: "124px",
                cell: (volume) => (
                  <>
                    <Button
                      small
                      label={`Restore ${volume.Name}`}
                      denied={denied("volume.create", volume)}
                      onClick={() => restoreTrashed(volume)}
                    >
                      Restore
                    </Button>
                    <Button
                      kind="quiet"
                      small
                      icon={Trash2}
                      label={`Delete ${volume.Name} for good`}
                      denied={denied("volume.purge", volume)}
                      onClick={() => purgeTrashed(volume)}
                    />
                  </>
                ),
              },
            ]}
          />
        )}
      </Loaded>
    </Page>
  );
}

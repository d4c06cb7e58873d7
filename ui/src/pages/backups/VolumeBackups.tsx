import { Archive, Trash2 } from "lucide-preact";
import type { Backup, BackupSet, BackupStatus } from "@/api/wire";
import type { Tone } from "@/components/Badge";
import { type Status, StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card } from "@/components/Card";
import { Empty } from "@/components/Empty";
import { Loaded, Notice } from "@/components/Notice";
import { Page } from "@/components/Page";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { bytes, capitalize, shortId } from "@/lib/format";
import { queryParam } from "@/router/location";
import type { PageProps } from "@/router/Routes";
import { denied } from "@/session/rights";
import { backUp, cancelRestore, removeBackup, restore, type VolumeChoice } from "./actions";
import { isPresent } from "./api";
import { cannotBackUp, cannotRestore, useBackups } from "./data";
import { Jobs } from "./Jobs";
import { LastRestored, Problems, statusOf, TargetNotices } from "./parts";

/** The backups of the volumes that have or had a name; with `node` in the address, on that node. */
export function VolumeBackups({ params: { name = "" } }: PageProps) {
  const { jobs, sets, status } = useBackups(name);
  const node = queryParam("node");
  const shown = sets.data?.filter((set) => !node || set.NodeID === node) ?? [];
  const ids = new Set(shown.map((set) => set.ID));
  const error = status.error ?? jobs.error;
  // A volume that no service uses is listed only from its first backup on.
  const isUnlisted = sets.data && !shown.some((set) => set.State !== "removed");
  return (
    <Page
      title={name}
      crumbs={[["Backups", "/ui/backups"]]}
      actions={
        isUnlisted &&
        !denied("backup.create") && (
          <BackUpButton volume={{ Name: name, NodeID: node, Node: "" }} status={status.data} />
        )
      }
    >
      {error && !sets.error && <Notice tone="warn">{capitalize(error)}</Notice>}
      <TargetNotices status={status.data} />
      <Loaded of={sets}>
        {() =>
          shown.length ? (
            shown.map((set) => <BackupTable key={set.ID} set={set} status={status.data} />)
          ) : (
            <Card flush>
              <Empty icon={Archive} title="No backups yet" />
            </Card>
          )
        }
      </Loaded>
      <Jobs jobs={jobs.data?.filter((job) => ids.has(job.SetID)) ?? []} sets={shown} />
    </Page>
  );
}

function BackUpButton({
  volume,
  status,
}: {
  volume: VolumeChoice;
  status: BackupStatus | undefined;
}) {
  return (
    <Button icon={Archive} denied={cannotBackUp(status)} onClick={() => backUp(volume)}>
      Back up now
    </Button>
  );
}

const CONDITION_TONES: Record<string, Tone> = {
  whole: "good",
  sampled: "good",
  unverified: "plain",
  damaged: "bad",
};

function conditionOf({ Condition, Flaw }: Backup): Status {
  if (Flaw && Condition !== "damaged") return { tone: "warn", label: "Inconsistent" };
  return { tone: CONDITION_TONES[Condition] ?? "plain", label: capitalize(Condition) };
}

function BackupCondition({ backup }: { backup: Backup }) {
  const reason = backup.Damage || backup.Flaw;
  return (
    <div class="alert-text">
      <StatusBadge status={conditionOf(backup)} />
      {reason && <p class="muted">{capitalize(reason)}</p>}
    </div>
  );
}

function BackupTable({ set, status }: { set: BackupSet; status: BackupStatus | undefined }) {
  const mayRestore = !denied("backup.restore", set);
  return (
    <>
      <Problems set={set} />
      <Table
        title={`Backups on ${set.Node}`}
        noun="backups"
        rows={set.Backups}
        rowKey={(backup) => backup.ID}
        toolbar={
          <>
            <span>
              Last restored: <LastRestored set={set} />
            </span>
            <StatusBadge status={statusOf(set)} />
            {isPresent(set) && !denied("backup.create", set) && (
              <BackUpButton volume={set} status={status} />
            )}
            {set.State === "awaiting restore" && mayRestore && (
              <Button onClick={() => cancelRestore(set)}>Cancel restore</Button>
            )}
          </>
        }
        empty={<Empty icon={Archive} title="No backups yet" />}
        columns={[
          {
            title: "Taken",
            wrap: true,
            value: (backup) => backup.TakenAt,
            cell: (backup) => new Date(backup.TakenAt).toLocaleString(),
          },
          {
            title: "ID",
            width: "136px",
            optional: true,
            value: (backup) => backup.ID,
            cell: (backup) => <span class="mono">{shortId(backup.ID)}</span>,
          },
          {
            title: "Size",
            width: "96px",
            optional: true,
            value: (backup) => backup.Size,
            cell: (backup) => bytes(backup.Size),
          },
          { title: "Method", width: "84px", optional: true, value: (backup) => backup.Method },
          {
            title: "Condition",
            wrap: true,
            value: (backup) => conditionOf(backup).label,
            cell: (backup) => <BackupCondition backup={backup} />,
          },
          {
            title: "Verified",
            width: "130px",
            optional: true,
            value: (backup) => backup.VerifiedAt,
            cell: ({ VerifiedAt, Damage }) =>
              VerifiedAt ? (
                <Time at={VerifiedAt} />
              ) : (
                <span class="muted">{Damage ? "No" : "Not yet"}</span>
              ),
          },
          mayRestore && {
            title: "Actions",
            width: "124px",
            cell: (backup) => (
              <>
                <Button
                  small
                  label={`Restore ${shortId(backup.ID)}`}
                  denied={cannotRestore(status)}
                  onClick={() => restore(set, backup)}
                >
                  Restore
                </Button>
                <Button
                  kind="quiet"
                  small
                  icon={Trash2}
                  label={`Delete ${shortId(backup.ID)}`}
                  denied={denied("backup.remove", set) ?? cannotBackUp(status)}
                  onClick={() => removeBackup(set, backup)}
                />
              </>
            ),
          },
        ]}
      />
    </>
  );
}

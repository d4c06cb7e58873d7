// Parts that the list of volumes and the page of one volume share.

import { useResource } from "@/api/resource";
import type { Alert, BackupSet, BackupStatus } from "@/api/wire";
import type { Status, Tone } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Notice } from "@/components/Notice";
import { Time } from "@/components/Time";
import { capitalize } from "@/lib/format";
import { adminOnly, denied } from "@/session/rights";
import { adviceOf } from "../alerts/advice";
import { ALERTS, POLL } from "../alerts/api";
import { takeOver } from "./actions";
import { findLastGood, isPresent } from "./api";

const MISSING_SHOWN_MAX = 10;

const TONES: Record<string, Tone> = {
  scheduled: "good",
  manual: "plain",
  removed: "plain",
  "awaiting restore": "warn",
};

export function statusOf(set: BackupSet): Status {
  const hasProblem = set.Problems.length > 0;
  if (hasProblem && isPresent(set)) return { tone: "bad", label: "Needs attention" };
  return { tone: hasProblem ? "bad" : (TONES[set.State] ?? "plain"), label: capitalize(set.State) };
}

export function LastGood({ set }: { set: BackupSet | null }) {
  const backup = findLastGood(set);
  return backup ? <Time at={backup.TakenAt} /> : <span class="muted">Never</span>;
}

export function LastRestored({ set }: { set: BackupSet | null }) {
  return set?.RestoredAt ? <Time at={set.RestoredAt} /> : <span class="muted">Not yet</span>;
}

export function Problems({ set }: { set: BackupSet | null | undefined }) {
  return set?.Problems.length ? <Notice tone="bad">{set.Problems.join("\n")}</Notice> : null;
}

/** The volumes that no node has reported, and which no list of backups therefore has. */
export function MissingVolumes({ services }: { services?: readonly string[] }) {
  const { data = [] } = useResource<Alert[]>(denied("alert.list") ? undefined : ALERTS, POLL);
  const isWanted = (alert: Alert) =>
    alert.Rule === "backup-missing" &&
    (services?.some((name) => alert.Object === `service/${name}`) ?? true);
  const alerts = data.filter(isWanted);
  if (!alerts.length) return null;
  const lines = alerts
    .slice(0, MISSING_SHOWN_MAX)
    .map((alert) => `${alert.Summary}. ${adviceOf(alert)}`);
  if (alerts.length > lines.length)
    lines.push(`Alerts lists ${alerts.length - lines.length} more.`);
  return (
    <Notice tone="warn" title="Some volumes are not backed up">
      {lines.join("\n")}
    </Notice>
  );
}

/** Tells why the cluster makes no backups. */
export function TargetNotices({ status }: { status: BackupStatus | undefined }) {
  return (
    <>
      {status?.Paused && (
        <Notice
          tone="warn"
          title={`This cluster was restored${status.IsRestored ? ", and makes no backups" : ""}`}
          actions={
            <Button denied={adminOnly()} onClick={takeOver}>
              Take over
            </Button>
          }
        >
          {status.Paused} Take over if the original is gone.
        </Notice>
      )}
      {status?.IsOnSameDisk && (
        <Notice tone="warn" title="The backups are on the same disk as the data">
          A failure of that disk destroys both. Move the target to another machine.
        </Notice>
      )}
      {status?.Omitted.length ? (
        <Notice tone="warn" title="Some data is not backed up">
          {status.Omitted.map(capitalize).join("\n")}
        </Notice>
      ) : null}
      {status?.HasTarget === false && (
        <Notice
          tone="warn"
          title="No backup target"
          actions={
            !adminOnly() && (
              <Button kind="primary" href="/ui/backups/-/target">
                Set up backups
              </Button>
            )
          }
        >
          Nothing is backed up until an administrator sets one.
        </Notice>
      )}
    </>
  );
}

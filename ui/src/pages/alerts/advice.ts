// What to do about an alert in the browser. An alert's own advice is written for a terminal. Pure.

import type { Alert, Application } from "@/api/wire";

const LOG = "Its page has the error and the last lines of its log.";
const COPIES = "The volume's page has its copies, and what can be done with them.";

/** A rule that is missing needs access to a server, or its advice has no command. */
const ADVICE: Record<string, string> = {
  "update-paused": `${LOG} Deploy a fix, or roll back there.`,
  "update-rolled-back": "The failed deployment has the error and the last lines. Deploy a fix.",
  "job-failed": `${LOG} Run it again there, or deploy a fix.`,
  "crash-loop": LOG,
  "out-of-memory": "Look for a leak, or raise the memory under the service's Settings.",
  "task-pending": "The service's page says what the task waits for.",
  "route-down": LOG,
  "service-down": LOG,
  "route-errors": "Look at the service's log. If a deployment has caused this, roll back.",
  "route-flapping": "The service's tasks, with their history, say why they have ended.",
  "route-rejected": "Fix or remove the route on the service's page.",
  "proxy-down": "Routes has the proxy's error. It recovers by itself once that is fixed.",
  "proxy-impaired": "Routes has the proxy's error. It recovers by itself once that is fixed.",
  "git-deployment-failed": "The deployment has the error and its log. Push a fix, or roll back.",
  "git-unreachable": "The application's page has the error, and its git settings.",
  advisory: "Vulnerabilities lists the images. Rebuild them, or dismiss the advisory there.",
  "backup-late": "Backups has the jobs and their errors. Back up again there.",
  "backup-failed": "Backups has the error. Fix its cause, and back up again there.",
  "backup-damaged": "Under Backups, choose Verify, back up again, and delete the damaged ones.",
  "backup-missing": "Back up everything, under Backups, says why.",
  "drill-failed": "Backups has the error. Fix its cause, and run another drill there.",
  "backup-same-disk": "Change the target, under Backups, to one on another machine.",
  "restore-waiting": "Restore another backup on the volume's page, or cancel the restore there.",
  "volume-unavailable": COPIES,
  "volume-full": "Remove snapshots on the volume's page, or raise its size there.",
  "volume-behind": COPIES,
  "volume-degraded": COPIES,
  "volume-failed-over": COPIES,
  "volume-rollback-lost": COPIES,
  "channel-failing": "Channels has the error. Test the channel there, or replace it.",
};

export const adviceOf = (alert: Alert) => ADVICE[alert.Rule] ?? alert.Advice;

/** An alert about a missing volume lists commands, for which its service's page has buttons. */
export function summaryOf(alert: Alert, applications: readonly Application[] = []): string {
  const service = applications
    .flatMap(({ Services }) => Services)
    .find(
      ({ Name, State }) => State.Cause === "volume-missing" && alert.Object === `service/${Name}`,
    );
  return service ? `Service ${service.Name}: ${service.State.Reason}` : alert.Summary;
}

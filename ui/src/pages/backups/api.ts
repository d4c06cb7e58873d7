// The paths of /backups/v1, and what its objects mean. Times are in RFC 3339, and empty if there is none. Pure.

import type { Backup, BackupSet, Job } from "@/api/wire";

export const TARGET = "/backups/v1/target";
export const STATUS = "/backups/v1/status";
export const VOLUMES = "/backups/v1/volumes";
export const JOBS = "/backups/v1/jobs";

export function findLastGood(set: BackupSet | null): Backup | undefined {
  return set?.Backups.find((backup) => !backup.Flaw && !backup.Damage);
}

export function isOpen(job: Job): boolean {
  return job.State === "queued" || job.State === "running";
}

/** Whether the volume exists on its node. */
export function isPresent(set: BackupSet): boolean {
  return set.State === "scheduled" || set.State === "manual";
}

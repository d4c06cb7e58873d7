// What the pages for backups read. The stream of changes does not cover backups.

import { useResource } from "@/api/resource";
import type { BackupSet, BackupStatus, Job } from "@/api/wire";
import { isOpen, JOBS, STATUS, VOLUMES } from "./api";

const JOBS_POLL_MS = 1500;
const SETS_POLL_MS = 10_000;

/** Reads the jobs, the volumes (with a name, only those) and the status of the target. */
export function useBackups(name?: string) {
  const jobs = useResource<Job[]>(JOBS, { everyMs: JOBS_POLL_MS });
  // The rest is read again as soon as a job ends.
  const version = jobs.data?.flatMap((job) => (isOpen(job) ? [] : job.ID)).join();
  const poll = { version, everyMs: SETS_POLL_MS };
  return {
    jobs,
    sets: useResource<BackupSet[]>(VOLUMES, { ...poll, query: { name } }),
    status: useResource<BackupStatus>(STATUS, poll),
    poll,
  };
}

/** Why the cluster cannot make backups. */
export function cannotBackUp(status: BackupStatus | undefined): string | undefined {
  if (status?.IsRestored) return "A restored cluster makes no backups until it takes over.";
  return cannotRestore(status);
}

export function cannotRestore(status: BackupStatus | undefined): string | undefined {
  return status?.HasTarget === false ? "The cluster has no backup target." : undefined;
}

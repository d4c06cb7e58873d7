// What the pages for backups read. The stream of changes does not cover backups.

import { useResource } from "@/api/resource";
import { adminOnly } from "@/session/rights";
import { type BackupSet, isOpen, JOBS, type Job, TARGET, type Target, VOLUMES } from "./types";

const JOBS_POLL_MS = 1500;
const SETS_POLL_MS = 10_000;

/** Reads the jobs, the volumes (with a name, only those) and, for an administrator, the target. */
export function useBackups(name?: string) {
  const jobs = useResource<Job[]>(JOBS, { everyMs: JOBS_POLL_MS });
  // The rest is read again as soon as a job ends.
  const version = jobs.data?.flatMap((job) => (isOpen(job) ? [] : job.ID)).join();
  const poll = { version, everyMs: SETS_POLL_MS };
  return {
    jobs,
    sets: useResource<BackupSet[]>(VOLUMES, { ...poll, query: { name } }),
    target: useResource<Target>(adminOnly() ? undefined : TARGET, poll),
  };
}

/** Why the cluster cannot make backups. Users who cannot read the target learn it on trying. */
export function cannotBackUp(target: Target | undefined): string | undefined {
  if (target?.IsRestored) return "A restored cluster makes no backups until it takes over.";
  return cannotRestore(target);
}

export function cannotRestore(target: Target | undefined): string | undefined {
  return target && !target.URL ? "The cluster has no backup target." : undefined;
}

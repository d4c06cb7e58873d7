// What the pages read about findings and advisories.

import type { Query } from "@/api/client";
import { useResource } from "@/api/resource";
import type { DatabaseStatus, Dismissal, VulnList } from "@/api/wire";
import { SCANS } from "./api";

// New advisories, and the images that services run, change without an event.
const POLL_MS = { database: 10_000, report: 60_000 };

export function useDatabase() {
  return useResource<DatabaseStatus>(`${SCANS}/database`, { everyMs: POLL_MS.database });
}

export function useReport(query: Query) {
  return useResource<VulnList>(`${SCANS}/findings`, {
    query,
    on: ["image"],
    everyMs: POLL_MS.report,
  });
}

export function useDismissals() {
  return useResource<Dismissal[]>(`${SCANS}/dismissals`, { on: ["image"] });
}

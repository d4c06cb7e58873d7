// The states of applications and their services. The manager decides them, as for `swarm ps`.

import { type Resource, useResource } from "@/api/resource";
import type { Application, ApplicationService, Condition } from "@/api/wire";
import type { Status } from "@/components/Badge";
import { link, servicesById } from "./store";

const POLL_MS = 2000;
const UNKNOWN: Condition = { Label: "Unknown", Tone: "plain" };

export type States = ReadonlyMap<string, ApplicationService>;

// Counts the changes of services, which usually change a state.
let changes = 0;
servicesById.subscribe(() => changes++);

/** A state that cannot be confirmed is not shown: it might be a "Running" that no longer holds. */
function withoutStates(application: Application): Application {
  const Services = application.Services.map(({ ID, Name, Addresses }) => ({
    ...{ ID, Name, Addresses },
    State: UNKNOWN,
  }));
  const traffic = { RequestsPerSecond: 0, ErrorRatio: 0 };
  return { ...application, ...traffic, State: UNKNOWN, AddressState: UNKNOWN, Services };
}

/** Reads all applications, or that of a stack or of a service's ID. `false` reads nothing. */
export function useApplications(
  query: { stack?: string; service?: string } | false = {},
): Resource<Application[]> {
  const found = useResource<Application[]>(query ? "/applications/v1" : undefined, {
    query: query || undefined,
    on: ["stack", "alert"],
    version: servicesById.value && changes,
    everyMs: POLL_MS,
  });
  const isStale = found.error || link.value === "lost" || link.value === "no-quorum";
  return isStale ? { ...found, data: found.data?.map(withoutStates) } : found;
}

export function statesOf(applications: readonly Application[] = []): States {
  return new Map(applications.flatMap(({ Services }) => Services.map((row) => [row.ID, row])));
}

export function toStatus({ Label, Tone }: Condition = { Label: "…", Tone: "plain" }): Status {
  return { label: Label, tone: Tone };
}

export const isTroubled = (state?: Condition) => state?.Tone === "bad" || state?.Tone === "warn";

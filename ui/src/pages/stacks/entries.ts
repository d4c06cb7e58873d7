// A stack's deployments and revisions as one list. Pure.

import type { GitDeployment, Revision } from "@/api/wire";
import type { Status } from "@/components/Badge";
import { capitalize } from "@/lib/format";
import { sortBy } from "@/lib/lists";

/** A deployment, or a revision that none has made, such as a change by hand. */
export interface Entry {
  /** The query of its address. */
  key: string;
  deployment?: GitDeployment;
  revision: number;
  text: string;
  author: string;
  time: string;
  status: Status;
}

const OUTCOMES: Record<string, Status> = {
  building: { tone: "busy", label: "Building" },
  "rolling-out": { tone: "busy", label: "Rolling out" },
  paused: { tone: "warn", label: "Paused" },
  succeeded: { tone: "good", label: "Succeeded" },
  failed: { tone: "bad", label: "Failed" },
};

function fromDeployment(deployment: GitDeployment): Entry {
  const { ID, Revision, Subject, Restores, Author, User, StartedAt } = deployment;
  const outcome: string = deployment.Outcome ?? deployment.State;
  return {
    key: `id=${ID}`,
    deployment,
    revision: Revision,
    text: [Restores && `Rollback to revision ${Restores}`, Subject].filter(Boolean).join(": "),
    author: Author || User,
    time: StartedAt,
    status: OUTCOMES[outcome] ?? { tone: "plain", label: capitalize(outcome) },
  };
}

function fromRevision(row: Revision): Entry {
  return {
    key: `revision=${row.Revision}`,
    revision: row.Revision,
    text: [row.Description, row.Summary].filter(Boolean).join(": "),
    author: row.User,
    time: row.CreatedAt,
    status: row.Failed ? { tone: "bad", label: "Failed" } : { tone: "plain", label: "Stored" },
  };
}

/** The newest comes first. */
export function listEntries(
  deployments: readonly GitDeployment[],
  revisions: readonly Revision[],
): Entry[] {
  const named = new Set(deployments.map(({ Revision }) => Revision));
  const others = revisions.filter(({ Revision }) => !named.has(Revision));
  const entries = [...deployments.map(fromDeployment), ...others.map(fromRevision)];
  // A deployment records the state that it finds only after its build, so after its own start.
  const timesOf = ({ time, revision, deployment }: Entry) => {
    const later = deployment ? [] : deployments.filter(({ Revision }) => Revision > revision);
    return [time, ...later.map(({ StartedAt }) => StartedAt)].map((text) => Date.parse(text));
  };
  return sortBy(entries, (entry) => -Math.floor(Math.min(...timesOf(entry)) / 1000));
}

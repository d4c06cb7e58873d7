import { Rocket, Undo2 } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { GitDeployment, GitLog, InCollection, RolloutFailure, Source } from "@/api/wire";
import { StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { CopyButton } from "@/components/Code";
import { Notice } from "@/components/Notice";
import { capitalize } from "@/lib/format";
import { href, path } from "@/router/match";
import { denied } from "@/session/rights";
import { redeploy } from "../git/actions";
import { POLL_MS } from "../git/data";
import { listNotes, shortCommit } from "../git/status";
import { LastLines } from "../logs/LastLines";
import { stripEscapes } from "../logs/parse";
import { rollBack } from "./actions";
import type { Entry } from "./entries";

const EXPLAINED_MAX = 3;
const CAUSES: Record<string, string> = {
  "task-failed": "has crashed",
  "migration-failed": "has failed, so the new version was not started",
  "requests-failed": "has failed its requests",
  stuck: "did not start",
};

interface Props {
  stack: string;
  entry: Entry;
  deployment: GitDeployment;
  source: Source | null;
  owner: InCollection | undefined;
  isNewest: boolean;
  /** The revision that is live. */
  live: number | undefined;
}

function Failure(props: { failure: RolloutFailure; isOver: boolean; mayRead: boolean }) {
  const { failure, isOver, mayRead } = props;
  const { Service, Cause, Message, TaskID, TaskError, Node, RolledBack } = failure;
  if (isOver) return <p class="muted">{Service} failed at first, and has recovered.</p>;
  return (
    <Notice tone="bad" title={`${Service} ${CAUSES[Cause] ?? "has failed"}`}>
      <p>
        {capitalize(TaskError || Message)}
        {TaskError && Node && `, on ${Node}`}
      </p>
      {RolledBack && <p>It has got its previous version back.</p>}
      {mayRead && TaskID && <LastLines service={Service} task={TaskID} />}
    </Notice>
  );
}

/** What has become of a deployment: its errors with their last lines, and its build's log. */
export function DeploymentCard({ stack, entry, deployment, source, owner, isNewest, live }: Props) {
  const { ID, Commit, Error: error, Failures = [], ReturnedTo, ReturnError, Outcome } = deployment;
  const notes = listNotes(deployment);
  const isOpen = isNewest && Outcome === "failed";
  const names = [
    Commit && `commit ${shortCommit(Commit)}`,
    entry.revision && `revision ${entry.revision}`,
  ];
  return (
    <Card
      title={[`Deployment ${ID}`, ...names.filter(Boolean)].join(", ")}
      actions={<StatusBadge status={entry.status} />}
    >
      {entry.text && <p>{capitalize(entry.text)}</p>}
      {error && <Notice tone="bad">{capitalize(error)}</Notice>}
      {Failures.slice(0, EXPLAINED_MAX).map((failure) => (
        <Failure
          key={failure.ServiceID}
          failure={failure}
          isOver={Outcome === "succeeded"}
          mayRead={!denied("service.logs", owner)}
        />
      ))}
      {Failures.length > EXPLAINED_MAX && (
        <small>{Failures.length - EXPLAINED_MAX} more services have failed.</small>
      )}
      {ReturnedTo > 0 && <Notice>The stack was rolled back, as revision {ReturnedTo}.</Notice>}
      {ReturnError && (
        <Notice tone="bad" title="The stack could not be rolled back">
          {capitalize(ReturnError)}
        </Notice>
      )}
      {isOpen && (
        <div class="row">
          {live && entry.revision > 0 ? (
            <Button
              small
              icon={Undo2}
              denied={denied("stack.rollback", owner)}
              onClick={() => rollBack(stack, live)}
            >
              Roll back to revision {live}
            </Button>
          ) : null}
          {source && (
            <Button
              small
              icon={Rocket}
              denied={denied("stack.deploy", owner)}
              onClick={() => redeploy(source)}
            >
              {Object.keys(deployment.Harms ?? {}).length ? "Deploy anyway" : "Try again"}
            </Button>
          )}
          <Button
            small
            href={source ? href`/stacks/${stack}/variables` : href`/stacks/${stack}/edit`}
            denied={denied("stack.deploy", owner)}
          >
            {source ? "Edit the variables" : "Edit the compose file"}
          </Button>
        </div>
      )}
      {notes.length > 0 && <Notice tone="warn">{notes.join("\n")}</Notice>}
      <Facts
        of={{
          "Compose files": deployment.Files?.join(", "),
          Mounts: deployment.Mounts?.join("\n"),
        }}
      />
      {Commit && <Log stack={stack} deployment={deployment} />}
    </Card>
  );
}

function Log({
  stack,
  deployment: { ID, FinishedAt, Outcome },
}: {
  stack: string;
  deployment: GitDeployment;
}) {
  const { data, error } = useResource<GitLog>(path`/stacks/v1/${stack}/deployments/${ID}`, {
    everyMs: FinishedAt ? undefined : POLL_MS.watched,
    version: Outcome,
  });
  const text = (data?.Log ?? "").split("\n").map(stripEscapes).join("\n");
  return (
    <>
      {error && <Notice tone="warn">{capitalize(error)}</Notice>}
      <div class="row">
        <strong>Log</strong>
        <CopyButton text={text} label="Copy the log" />
        {Boolean(data?.LogOffset) && <small>Only the end of this log is kept.</small>}
      </div>
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard has to scroll it */}
      <div class="build-output mono" role="log" aria-label="Log of the deployment" tabIndex={0}>
        {text || "No output yet."}
      </div>
    </>
  );
}

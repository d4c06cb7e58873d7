import { GitCommitHorizontal } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { GitDeployment, GitLog, Source } from "@/api/wire";
import { StatusBadge } from "@/components/Badge";
import { Card, Facts } from "@/components/Card";
import { CopyButton } from "@/components/Code";
import { Empty } from "@/components/Empty";
import { Loaded, Notice } from "@/components/Notice";
import { type Column, Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { capitalize } from "@/lib/format";
import { queryParam } from "@/router/location";
import { href, path } from "@/router/match";
import { stripEscapes } from "../logs/parse";
import { POLL_MS } from "./data";
import { deploymentStatus, listNotes, shortCommit } from "./status";

const columnsOf = (stack: string): Column<GitDeployment>[] => [
  {
    title: "Commit",
    width: "104px",
    cell: ({ ID, Commit }) => (
      <a
        class="mono"
        href={href`/stacks/${stack}/deployments?id=${ID}`}
        title={`Log of deployment ${ID}`}
      >
        {shortCommit(Commit)}
      </a>
    ),
  },
  { title: "Message", value: (row) => row.Subject },
  { title: "Author", width: "16%", optional: true, value: (row) => row.Author },
  {
    title: "Result",
    width: "136px",
    cell: (row) => <StatusBadge status={deploymentStatus(row)} />,
  },
  {
    title: "Revision",
    width: "90px",
    optional: true,
    cell: ({ Revision }) =>
      Revision > 0 && (
        <a href={href`/stacks/${stack}/revisions?revision=${Revision}`}>{Revision}</a>
      ),
  },
  { title: "Started", width: "130px", optional: true, cell: (row) => <Time at={row.StartedAt} /> },
];

/** The deployments of commits, and the log of the newest or of the one in the address. */
export function GitDeployments({ source }: { source: Source }) {
  const { Stack: stack, LastDeployment: last } = source;
  const deployments = useResource<GitDeployment[]>(path`/stacks/v1/${stack}/deployments`, {
    version: JSON.stringify(last),
  });
  return (
    <Loaded of={deployments}>
      {(rows) => {
        const shown = rows.find(({ ID }) => `${ID}` === queryParam("id")) ?? rows[0];
        return (
          <>
            {shown && <Log stack={stack} deployment={shown} />}
            <Table
              noun="deployments"
              title="Deployments"
              rows={rows}
              rowKey={(row) => `${row.ID}`}
              columns={columnsOf(stack)}
              empty={<Empty icon={GitCommitHorizontal} title="No commit has been fetched yet" />}
            />
          </>
        );
      }}
    </Loaded>
  );
}

function Log({ stack, deployment }: { stack: string; deployment: GitDeployment }) {
  const { ID, Commit, FinishedAt, Error: failure } = deployment;
  const { data, error } = useResource<GitLog>(path`/stacks/v1/${stack}/deployments/${ID}`, {
    everyMs: FinishedAt ? undefined : POLL_MS.watched,
  });
  const notes = listNotes(deployment);
  const text = (data?.Log ?? "").split("\n").map(stripEscapes).join("\n");
  return (
    <Card
      title={`Log of deployment ${ID}, commit ${shortCommit(Commit)}`}
      actions={<CopyButton text={text} label="Copy the log" />}
    >
      {failure && <Notice tone="bad">{capitalize(failure)}</Notice>}
      {notes.length > 0 && <Notice tone="warn">{notes.join("\n")}</Notice>}
      <Facts
        of={{
          "Compose files": deployment.Files?.join(", "),
          Mounts: deployment.Mounts?.join("\n"),
        }}
      />
      {error && <Notice tone="warn">{capitalize(error)}</Notice>}
      {Boolean(data?.LogOffset) && <small>Only the end of this log is kept.</small>}
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard has to scroll it */}
      <div class="build-output mono" role="log" aria-label="Log of the deployment" tabIndex={0}>
        {text || "No output yet."}
      </div>
    </Card>
  );
}

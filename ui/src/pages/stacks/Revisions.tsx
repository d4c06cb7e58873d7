import { History, Undo2 } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Difference, Revision, RevisionDetails } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card } from "@/components/Card";
import { Code } from "@/components/Code";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { capitalize } from "@/lib/format";
import { queryParam } from "@/router/location";
import { href, path } from "@/router/match";
import { rollBack } from "./actions";
import { Changes } from "./Changes";

export function Revisions(props: { stack: string; rows: Revision[]; denied: string | undefined }) {
  const { stack, rows } = props;
  const shown =
    rows.find((row) => `${row.Revision}` === queryParam("revision")) ?? rows[1] ?? rows[0];
  return (
    <>
      <RevisionTable stack={stack} rows={rows} />
      {shown && <Details stack={stack} revision={shown.Revision} denied={props.denied} />}
    </>
  );
}

export function RevisionTable({ stack, rows }: { stack: string; rows: Revision[] }) {
  return (
    <Table
      noun="revisions"
      title="History"
      rows={rows}
      rowKey={(row) => `${row.Revision}`}
      empty={
        <Empty icon={History} title="No revisions">
          Docker's client deploys a stack object by object, which records no revision.
        </Empty>
      }
      columns={[
        {
          title: "Revision",
          width: "170px",
          cell: (row) => (
            <span class="row">
              <a href={href`/stacks/${stack}/revisions?revision=${row.Revision}`}>
                Revision {row.Revision}
              </a>
              {row.Failed && <Badge tone="bad">Failed</Badge>}
              {!row.Failed && row === rows[0] && <Badge tone="good">Latest</Badge>}
            </span>
          ),
        },
        {
          title: "Changes",
          wrap: true,
          cell: (row) => capitalize([row.Description, row.Summary].filter(Boolean).join(": ")),
        },
        { title: "User", width: "14%", optional: true, cell: (row) => row.User },
        {
          title: "Time",
          width: "130px",
          optional: true,
          cell: (row) => <Time at={row.CreatedAt} />,
        },
      ]}
    />
  );
}

function Details(props: { stack: string; revision: number; denied: string | undefined }) {
  const { stack, revision } = props;
  const details = useResource<RevisionDetails>(path`/stacks/v1/${stack}/revisions/${revision}`);
  const difference = useResource<Difference>(path`/stacks/v1/${stack}/diff`, {
    query: { revision },
    on: ["stack"],
  });
  return (
    <div class="columns">
      <Card
        title={`Changes since revision ${revision}`}
        actions={
          <Button
            small
            icon={Undo2}
            denied={props.denied}
            onClick={() => rollBack(stack, revision)}
          >
            Roll back to {revision}
          </Button>
        }
      >
        <Loaded of={difference}>{(found) => <Changes changes={found.Changes} />}</Loaded>
      </Card>
      <Loaded of={details}>
        {({ ComposeFiles }) =>
          Object.entries(ComposeFiles).map(([name, text]) => (
            <Card key={name} title={`${name.split("/").pop()} of revision ${revision}`}>
              <Code text={text} />
            </Card>
          ))
        }
      </Loaded>
    </div>
  );
}

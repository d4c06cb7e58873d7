import { Undo2 } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Difference, RevisionDetails } from "@/api/wire";
import { Button } from "@/components/Button";
import { Card } from "@/components/Card";
import { Code } from "@/components/Code";
import { Loaded } from "@/components/Notice";
import { path } from "@/router/match";
import { rollBack } from "./actions";
import { Changes } from "./Changes";

/** How a stack has changed since a revision, and the files of that revision. */
export function RevisionCards(props: {
  stack: string;
  revision: number;
  denied: string | undefined;
}) {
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

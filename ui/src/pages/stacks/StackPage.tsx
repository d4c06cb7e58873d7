import { Pencil, Undo2 } from "lucide-preact";
import { useResource } from "@/api/resource";
import { StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Loaded } from "@/components/Notice";
import { type Link, Page } from "@/components/Page";
import { plural } from "@/lib/format";
import { servicesById, servicesByStack, tasksOf } from "@/live/store";
import { href, path } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { denied } from "@/session/rights";
import { Missing, RemoveButton } from "../common";
import { Logs } from "../logs/Logs";
import { ServiceTable } from "../services/ServiceTable";
import { TaskTable } from "../tasks/TaskTable";
import { Usage } from "../usage/Usage";
import { remove, rollBack } from "./actions";
import { Revisions } from "./Revisions";
import { summaryOf } from "./Stacks";
import type { Revision } from "./types";

const LIST: Link = ["Stacks", "/ui/stacks"];

export function StackPage({ params: { name = "", tab } }: PageProps) {
  const history = useResource<Revision[]>(path`/stacks/v1/${name}/revisions`, { on: ["stack"] });
  const services = servicesByStack.value.get(name) ?? [];
  const [first] = services;
  const latest = history.data?.[0];
  if (!first && !latest) {
    const isKnown = servicesById.value && (history.data || history.error);
    return <Missing noun="stack" name={name} list={LIST} isKnown={isKnown} />;
  }
  const base = href`/stacks/${name}`;
  const { status, collections } = summaryOf(name, services);
  const facts = [plural(services.length, "service"), latest && `revision ${latest.Revision}`];
  const isFirst = (history.data?.length ?? 0) < 2;
  return (
    <Page
      title={name}
      crumbs={[LIST]}
      badge={<StatusBadge status={status} />}
      subtitle={[...facts, collections !== "/" && collections].filter(Boolean).join(" · ")}
      actions={
        <>
          <Button icon={Pencil} href={`${base}/edit`} denied={denied("stack.deploy", first)}>
            Edit
          </Button>
          <Button
            icon={Undo2}
            denied={denied("stack.rollback", first) ?? (isFirst && "There is no earlier revision.")}
            onClick={() => rollBack(name)}
          >
            Roll back
          </Button>
          <RemoveButton denied={denied("service.remove", first)} onClick={() => remove(name)} />
        </>
      }
      tabs={[
        ["Services", base],
        ["Tasks", `${base}/tasks`],
        ["Logs", `${base}/logs`],
        ["Revisions", `${base}/revisions`],
      ]}
    >
      {!tab && <ServiceTable rows={services} empty={null} />}
      {!tab && first && <Usage scope={{ stack: name }} denied={denied("container.stats", first)} />}
      {tab === "tasks" && <TaskTable tasks={services.flatMap(tasksOf)} />}
      {tab === "logs" && <Logs path={path`/stacks/v1/${name}/logs`} name={name} />}
      {tab === "revisions" && (
        <Loaded of={history}>
          {(rows) => (
            <Revisions stack={name} rows={rows} denied={denied("stack.rollback", first)} />
          )}
        </Loaded>
      )}
    </Page>
  );
}

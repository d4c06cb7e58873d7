import { Pencil, Rocket, Undo2 } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Revision } from "@/api/wire";
import { StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Loaded, Notice } from "@/components/Notice";
import { type Link, Page } from "@/components/Page";
import { plural } from "@/lib/format";
import { servicesById, servicesByStack, tasksOf } from "@/live/store";
import { lazy } from "@/router/lazy";
import { href, path } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { denied } from "@/session/rights";
import { Missing, RemoveButton } from "../common";
import { redeploy } from "../git/actions";
import { POLL_MS, useSource } from "../git/data";
import { SourceNotices } from "../git/SourceNotices";
import { describeRef, shortCommit } from "../git/status";
import { Logs } from "../logs/Logs";
import { RouteTable } from "../proxy/RouteTable";
import { ServiceTable } from "../services/ServiceTable";
import { TaskTable } from "../tasks/TaskTable";
import { Usage } from "../usage/Usage";
import { VariableTable } from "../variables/VariableTable";
import { remove, rollBack } from "./actions";
import { Revisions } from "./Revisions";
import { summaryOf } from "./Stacks";

const Deployments = lazy(async () => (await import("./Deployments")).Deployments);
const SourceSettings = lazy(async () => (await import("../git/SourceSettings")).SourceSettings);
const StackBackups = lazy(async () => (await import("./Storage")).StackBackups);
const StackVolumes = lazy(async () => (await import("./Storage")).StackVolumes);

const LIST: Link = ["Stacks", "/ui/stacks"];

export function StackPage({ params: { name = "", tab } }: PageProps) {
  const history = useResource<Revision[]>(path`/stacks/v1/${name}/revisions`, { on: ["stack"] });
  const followed = useSource(name, tab === "deployments" ? POLL_MS.watched : POLL_MS.other);
  const source = followed.data ?? undefined;
  const services = servicesByStack.value.get(name) ?? [];
  const latest = history.data?.[0];
  if (!services.length && !latest && !source) {
    const isKnown =
      servicesById.value &&
      [history, followed].every(({ data, error }) => data !== undefined || error);
    return <Missing noun="stack" name={name} list={LIST} isKnown={isKnown} />;
  }
  const base = href`/stacks/${name}`;
  const owner = services[0] ?? source;
  const cannotDeploy = denied("stack.deploy", owner);
  const { status, collections } = summaryOf(name, services, source);
  const facts = [
    plural(services.length, "service"),
    latest && `revision ${latest.Revision}`,
    source?.Commit && `${shortCommit(source.Commit)} of ${describeRef(source)}`,
    collections !== "/" && collections,
  ];
  const isFirst = (history.data?.length ?? 0) < 2;
  const deploy = source ? (
    <Button icon={Rocket} denied={cannotDeploy} onClick={() => redeploy(source)}>
      Deploy again
    </Button>
  ) : (
    <Button icon={Pencil} href={`${base}/edit`} denied={cannotDeploy}>
      Edit
    </Button>
  );
  return (
    <Page
      title={name}
      crumbs={source?.Parent ? [LIST, [source.Parent, href`/stacks/${source.Parent}/git`]] : [LIST]}
      badge={<StatusBadge status={status} />}
      subtitle={facts.filter(Boolean).join(" · ")}
      actions={
        <>
          {deploy}
          <Button
            icon={Undo2}
            denied={denied("stack.rollback", owner) ?? (isFirst && "There is no earlier revision.")}
            onClick={() => rollBack(name)}
          >
            Roll back
          </Button>
          <RemoveButton
            denied={denied("service.remove", owner)}
            onClick={() => remove(name, source)}
          />
        </>
      }
      tabs={[
        ["Services", base],
        ["Deployments", `${base}/deployments`],
        ["Tasks", `${base}/tasks`],
        ["Logs", `${base}/logs`],
        ["Variables", `${base}/variables`],
        ["Volumes", `${base}/volumes`],
        !denied("backup.list", owner) && ["Backups", `${base}/backups`],
        ["Revisions", `${base}/revisions`],
        ["Git", `${base}/git`],
      ]}
    >
      {source && (!tab || tab === "deployments" || tab === "git") && (
        <SourceNotices source={source} denied={cannotDeploy} />
      )}
      {!tab && <RouteTable title="Addresses" services={services} />}
      {!tab && <ServiceTable rows={services} empty={null} />}
      {!tab && services[0] && (
        <Usage scope={{ stack: name }} denied={denied("container.stats", owner)} />
      )}
      {tab === "deployments" && (
        <Loaded of={followed}>
          {(found) => (
            <Deployments
              stack={name}
              services={services}
              source={found}
              revisions={history.data ?? []}
            />
          )}
        </Loaded>
      )}
      {tab === "tasks" && <TaskTable tasks={services.flatMap(tasksOf)} />}
      {tab === "logs" && <Logs path={path`/stacks/v1/${name}/logs`} name={name} />}
      {tab === "variables" && (
        <>
          {source?.Parent ? (
            <Notice>
              A preview has the{" "}
              <a href={href`/stacks/${source.Parent}/variables`}>variables of previews</a> of{" "}
              {source.Parent}.
            </Notice>
          ) : (
            <VariableTable scope={{ stack: name }} denied={cannotDeploy} />
          )}
          {source?.Previews && (
            <VariableTable scope={{ stack: name, previews: true }} denied={cannotDeploy} />
          )}
        </>
      )}
      {tab === "volumes" && <StackVolumes stack={name} />}
      {tab === "backups" && <StackBackups stack={name} />}
      {tab === "revisions" && (
        <Loaded of={history}>
          {(rows) => (
            <Revisions stack={name} rows={rows} denied={denied("stack.rollback", owner)} />
          )}
        </Loaded>
      )}
      {tab === "git" && (
        <Loaded of={followed}>
          {(found) => <SourceSettings stack={name} source={found} denied={cannotDeploy} />}
        </Loaded>
      )}
    </Page>
  );
}

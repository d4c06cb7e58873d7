import { Pencil, Rocket, Undo2 } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Revision } from "@/api/wire";
import { StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Loaded, Notice } from "@/components/Notice";
import { type Link, Page } from "@/components/Page";
import { plural } from "@/lib/format";
import { statesOf, toStatus, useApplications } from "@/live/applications";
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
import { ServiceNotices } from "../services/Notices";
import { ServiceTable } from "../services/ServiceTable";
import { TaskTable } from "../tasks/TaskTable";
import { Usage } from "../usage/Usage";
import { VariableTable } from "../variables/VariableTable";
import { remove, rollBack } from "./actions";
import { Lifecycle } from "./Lifecycle";

const Deployments = lazy(async () => (await import("./Deployments")).Deployments);
const StackHistory = lazy(async () => (await import("../history/Requests")).StackHistory);
const SourceSettings = lazy(async () => (await import("../git/SourceSettings")).SourceSettings);
const StackBackups = lazy(async () => (await import("./Storage")).StackBackups);
const Survival = lazy(async () => (await import("../applications/Survival")).Survival);
const StackVolumes = lazy(async () => (await import("./Storage")).StackVolumes);

const LIST: Link = ["Applications", "/ui/"];

export function StackPage({ params: { name = "", tab: asked } }: PageProps) {
  // Revisions are in the list of deployments.
  const tab = asked === "revisions" ? "deployments" : asked;
  const applications = useApplications({ stack: name }).data;
  const application = applications?.[0];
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
  const { State, Commit, Revision, Collection = "/" } = application ?? {};
  const facts = [
    plural(services.length, "service"),
    Revision && `revision ${Revision}`,
    Commit && source && `${shortCommit(Commit)} of ${describeRef(source)}`,
    Collection !== "/" && Collection,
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
      badge={<StatusBadge status={toStatus(State)} />}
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
          <Lifecycle stack={name} services={services} application={application} />
          <RemoveButton
            denied={denied("service.remove", owner)}
            onClick={() => remove(name, source)}
          />
        </>
      }
      tabs={[
        ["Services", base],
        ["Deployments", `${base}/deployments`],
        !denied("container.stats", owner) && ["History", `${base}/history`],
        ["Tasks", `${base}/tasks`],
        ["Logs", `${base}/logs`],
        ["Variables", `${base}/variables`],
        ["Volumes", `${base}/volumes`],
        !denied("backup.list", owner) && ["Backups", `${base}/backups`],
        ["Git", `${base}/git`],
      ]}
    >
      {!tab && <ServiceNotices rows={application?.Services} />}
      {source && (!tab || tab === "deployments" || tab === "git") && (
        <SourceNotices source={source} denied={cannotDeploy} />
      )}
      {!tab && State?.Cause === "deployment-failed" && (
        <Notice
          tone={State.Tone}
          title="The last deployment has failed"
          actions={
            <Button small href={`${base}/deployments`}>
              Show the deployment
            </Button>
          }
        >
          {State.Reason}
        </Notice>
      )}
      {!tab && <RouteTable title="Addresses" services={services} />}
      {!tab && <ServiceTable rows={services} states={statesOf(applications)} empty={null} />}
      {!tab && services[0] && (
        <Usage scope={{ stack: name }} denied={denied("container.stats", owner)} />
      )}
      {!tab && services[0] && (
        <Survival of={{ stack: name }} denied={denied("volume.update", owner)} />
      )}
      {tab === "deployments" && (
        <Loaded of={followed}>
          {(found) => (
            <Deployments
              stack={name}
              services={services}
              application={application}
              source={found}
              revisions={history.data ?? []}
            />
          )}
        </Loaded>
      )}
      {tab === "tasks" && <TaskTable tasks={services.flatMap(tasksOf)} />}
      {tab === "logs" && <Logs path={path`/stacks/v1/${name}/logs`} name={name} isKept />}
      {tab === "history" && <StackHistory stack={name} services={services} />}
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
      {tab === "git" && (
        <Loaded of={followed}>
          {(found) => <SourceSettings stack={name} source={found} denied={cannotDeploy} />}
        </Loaded>
      )}
    </Page>
  );
}

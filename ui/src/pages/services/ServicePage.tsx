import { ChevronsUpDown, Pencil, Play, RotateCw, Square, Undo2 } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Service, ServiceRow } from "@/api/wire";
import { StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Json } from "@/components/Code";
import { Loaded } from "@/components/Notice";
import { type Link, Page } from "@/components/Page";
import { cli } from "@/lib/command";
import { shortImage } from "@/lib/format";
import { statesOf, toStatus, useApplications } from "@/live/applications";
import { isJob } from "@/live/status";
import { services, servicesById, tasksOf } from "@/live/store";
import { lazy } from "@/router/lazy";
import { href, path } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { denied } from "@/session/rights";
import { Missing, RemoveButton } from "../common";
import { History } from "../history/History";
import { Logs } from "../logs/Logs";
import { RouteTable } from "../proxy/RouteTable";
import { TaskTable } from "../tasks/TaskTable";
import { TaskTerminal } from "../terminal/TaskTerminal";
import { Usage } from "../usage/Usage";
import {
  cannotRestart,
  cannotScale,
  edit,
  remove,
  restart,
  rollBack,
  scale,
  start,
  stop,
} from "./actions";
import { ServiceNotice } from "./Notices";
import { Revisions } from "./Revisions";
import { Runs } from "./Runs";
import { runAgain } from "./remedies";
import { Settings } from "./Settings";
import { started } from "./specs";

const Survival = lazy(async () => (await import("../applications/Survival")).Survival);

const LIST: Link = ["Services", "/ui/services"];

export function ServicePage({ params: { name = "", tab } }: PageProps) {
  const row = services.value.find(({ Name, ID }) => Name === name || ID === name);
  const details = useResource<Service>(row && path`/services/${row.ID}`, { version: row?.Version });
  const applications = useApplications(row ? { service: row.ID } : false).data;
  if (!row) return <Missing noun="service" name={name} list={LIST} isKnown={servicesById.value} />;
  const base = href`/services/${name}`;
  const tasks = tasksOf(row);
  const known = statesOf(applications).get(row.ID);
  const facts = [shortImage(row.Image), row.Mode];
  const labels = Object.keys(details.data?.Spec.Labels ?? {});
  const hasRoutes = labels.some((label) => /^swarm\.route(\.|$)/.test(label));
  if (!isJob(row) && !known?.RunsOnce)
    facts.push(`${row.Running ?? 0} of ${row.Desired ?? 0} running`);
  return (
    <Page
      title={row.Name}
      crumbs={
        row.Stack
          ? [
              ["Applications", "/ui/"],
              [row.Stack, href`/stacks/${row.Stack}`],
            ]
          : [LIST]
      }
      badge={<StatusBadge status={toStatus(known?.State)} />}
      subtitle={facts.join(" · ")}
      actions={<Actions row={row} service={details.data} runsOnce={known?.RunsOnce} />}
      tabs={[
        ["Tasks", base],
        !denied("container.stats", row) && ["History", `${base}/history`],
        ["Logs", `${base}/logs`],
        ["Terminal", `${base}/terminal`],
        ["Revisions", `${base}/revisions`],
        ["Settings", `${base}/settings`],
        ["Inspect", `${base}/inspect`],
      ]}
    >
      <ServiceNotice row={known} isBrief={Boolean(tab)} />
      {!tab && (
        <>
          {details.data?.JobStatus?.Runs && (
            <Runs service={details.data} nextAt={known?.NextRunAt} />
          )}
          {Boolean(row.Running) && (
            <Usage scope={{ service: row.ID }} denied={denied("container.stats", row)} />
          )}
          {hasRoutes && <RouteTable services={[row]} />}
          <TaskTable tasks={tasks} />
          {!row.Stack && <Survival of={{ service: row.ID }} />}
        </>
      )}
      {tab === "history" && <History kind="service" id={row.ID} name={row.Name} />}
      {tab === "logs" && (
        <Logs
          path={path`/services/${row.ID}/logs`}
          name={row.Name}
          isKept
          command={cli("service logs --follow", row.Name)}
        />
      )}
      {tab === "terminal" && <TaskTerminal service={row} tasks={tasks} />}
      {tab === "revisions" && <Revisions service={row} />}
      {tab === "settings" && (
        <Loaded of={details}>{(service) => <Settings row={row} service={service} />}</Loaded>
      )}
      {tab === "inspect" && <Loaded of={details}>{(data) => <Json value={data} />}</Loaded>}
    </Page>
  );
}

function Actions(props: { row: ServiceRow; service?: Service; runsOnce?: boolean }) {
  const { row, service, runsOnce = isJob(row) } = props;
  const reason = denied("service.update", row);
  // These dialogs start from the spec, which must be the current one.
  const current = service && service.Version.Index >= row.Version ? service : undefined;
  const previous = current?.PreviousSpec;
  const isStopped = row.Stopped && !row.Desired;
  const isEmpty =
    current && row.Mode === "replicated" && !started(current.Spec).Mode.Replicated?.Replicas;
  const idle = isEmpty && "The service has 0 replicas. Scale it first.";
  return (
    <>
      {row.Mode === "replicated" && (
        <Button icon={ChevronsUpDown} denied={cannotScale(row)} onClick={() => scale(row)}>
          Scale
        </Button>
      )}
      <Button
        icon={Pencil}
        denied={reason ?? (!service && "The service is still loading.")}
        onClick={() => service && edit(row, service.Spec)}
      >
        Update
      </Button>
      <Button
        icon={runsOnce ? Play : RotateCw}
        denied={runsOnce ? reason : cannotRestart(row)}
        onClick={() => (runsOnce ? runAgain : restart)(row)}
      >
        {runsOnce ? "Run now" : "Restart"}
      </Button>
      {!isJob(row) && (
        <>
          <Button
            icon={Undo2}
            denied={reason ?? (!previous && "The service has no previous spec.")}
            onClick={() => previous && rollBack(row, current.Spec, previous)}
          >
            Roll back
          </Button>
          <Button
            icon={isStopped ? Play : Square}
            denied={reason ?? idle}
            onClick={() => (isStopped ? start : stop)(row)}
          >
            {isStopped ? "Start" : "Stop"}
          </Button>
        </>
      )}
      <RemoveButton denied={denied("service.remove", row)} onClick={() => remove(row)} />
    </>
  );
}

import type { ComponentChildren } from "preact";
import type { Revision, ServiceRow, Source } from "@/api/wire";
import { type Status, StatusBadge } from "@/components/Badge";
import { Card } from "@/components/Card";
import { Notice } from "@/components/Notice";
import { Time } from "@/components/Time";
import { capitalize } from "@/lib/format";
import { isJob, needsAttention, serviceStatus, worstStatus } from "@/live/status";
import { tasksOf } from "@/live/store";
import { href } from "@/router/match";
import { GitDeployments } from "../git/GitDeployments";
import { shortCommit } from "../git/status";
import { Address } from "../proxy/Address";
import { ProxyOffNotice, useProxy } from "../proxy/ProxyStatus";
import { AddRouteButton, RouteProblems, useRoutes } from "../proxy/RouteTable";
import { Problem, UpdateProgress } from "../services/Notices";
import { Replicas } from "../services/ServiceTable";
import { RevisionTable } from "./Revisions";
import { addressStatus, buildStatus, WAITING } from "./steps";

const SHOWN_MAX = 6;
// Each of them may send a request.
const EXPLAINED_MAX = 3;

interface Props {
  stack: string;
  services: readonly ServiceRow[];
  source: Source | null;
  revisions: Revision[];
}

const statusOf = (service: ServiceRow) => serviceStatus(service, tasksOf(service));

function Step(props: { title: string; status: Status; children: ComponentChildren }) {
  return (
    <Card title={props.title} actions={<StatusBadge status={props.status} />}>
      {props.children}
    </Card>
  );
}

function More({ of }: { of: readonly unknown[] }) {
  return of.length > SHOWN_MAX ? <small>and {of.length - SHOWN_MAX} more</small> : null;
}

/** The build, the rollout and the address of a stack, and its earlier deployments. */
export function Deployments({ stack, services, source, revisions }: Props) {
  const { data: routes = [], error } = useRoutes(services);
  const proxy = useProxy().data;
  const last = source?.LastDeployment;
  const troubled = services.filter((service) => needsAttention(statusOf(service)));
  const none: Status = { tone: "plain", label: "None" };
  const isWaiting = !services.length || services.some((service) => service.Addresses);
  return (
    <>
      <div class="steps">
        <Step title="Build" status={buildStatus(source)}>
          {!source && <p class="muted">The stack runs images that exist already.</p>}
          {source && !last && <p class="muted">It starts when the repository is fetched.</p>}
          {last && (
            <div>
              <p class="truncate">
                <code>{shortCommit(last.Commit)}</code> {last.Subject}
              </p>
              <small>
                {last.Author} · <Time at={last.StartedAt} />
              </small>
            </div>
          )}
        </Step>
        <Step
          title="Rollout"
          status={services.length ? worstStatus(services.map(statusOf)) : WAITING}
        >
          {!services.length && <p class="muted">The services start after the build.</p>}
          {[...new Set([...troubled, ...services])].slice(0, SHOWN_MAX).map((service) => (
            <div key={service.ID} class="step-row">
              <a class="truncate" href={href`/services/${service.Name}`}>
                {service.Name}
              </a>
              {isJob(service) ? (
                <StatusBadge status={statusOf(service)} />
              ) : (
                <Replicas running={service.Running} desired={service.Desired} />
              )}
            </div>
          ))}
          <More of={services} />
        </Step>
        <Step
          title="Address"
          status={
            routes.length ? worstStatus(routes.map(addressStatus)) : isWaiting ? WAITING : none
          }
        >
          {routes
            .filter((route) => route.URL)
            .slice(0, SHOWN_MAX)
            .map((route) => (
              <strong key={`${route.ServiceID} ${route.URL}`} class="truncate">
                <Address url={route.URL} />
              </strong>
            ))}
          <More of={routes} />
          {!routes.length && isWaiting && (
            <p class="muted">{source?.Host || "Routes appear with their services."}</p>
          )}
          {!routes.length && !isWaiting && (
            <div>
              <AddRouteButton small services={services} />
            </div>
          )}
        </Step>
      </div>
      {error && <Notice tone="warn">{capitalize(error)}</Notice>}
      {routes.length > 0 && <ProxyOffNotice proxy={proxy} />}
      {proxy?.Enabled !== false && <RouteProblems routes={routes} />}
      {troubled
        .slice(0, EXPLAINED_MAX)
        .map((service) => [
          <UpdateProgress key={`update ${service.ID}`} service={service} isNamed />,
          <Problem key={service.ID} service={service} isNamed />,
        ])}
      {source ? (
        <GitDeployments source={source} />
      ) : (
        <RevisionTable stack={stack} rows={revisions} />
      )}
    </>
  );
}

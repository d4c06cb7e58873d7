// The HTTPS routes of all services or of some, with their certificates and recent traffic.

import { Globe, Lock, LockOpen, Pencil, Plus, RefreshCw } from "lucide-preact";
import { type Resource, useResource } from "@/api/resource";
import type { Route, ServiceRow } from "@/api/wire";
import { type Status, StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Empty } from "@/components/Empty";
import { Loaded, Notice } from "@/components/Notice";
import { type Column, Table } from "@/components/Table";
import { capitalize, relativeTime } from "@/lib/format";
import { servicesById } from "@/live/store";
import { href } from "@/router/match";
import { adminOnly, denied } from "@/session/rights";
import { RemoveButton } from "../common";
import { Address } from "./Address";
import { addRoute, editRoute, removeRoute, renew } from "./actions";
import { editLogins } from "./logins";

const TRAFFIC_MS = 2000;
const PROBLEMS_SHOWN_MAX = 5;
const QUERIED_MAX = 100;

const nameOf = (route: Route) => route.Host + route.Path || "Invalid label";
const keyOf = (route: Route) => `${route.ServiceID} ${nameOf(route)} ${route.Error}`;
const problemOf = (route: Route) => route.Error || route.Failure || route.Certificate?.Error || "";

function statusOf(route: Route): Status {
  if (route.Error) return { tone: "bad", label: "Not served" };
  if (route.Failure) return { tone: "bad", label: "Failing" };
  const label = `${route.HealthyTasks} of ${route.DesiredTasks}`;
  if (!route.HealthyTasks) return { tone: "bad", label };
  // A task that runs may still fail its requests, so this count is never green.
  return { tone: route.HealthyTasks < route.DesiredTasks ? "warn" : "plain", label };
}

function certificateOf({ Certificate: certificate }: Route): string {
  if (!certificate) return "";
  if (certificate.Error || !certificate.ExpiresAt)
    return `${certificate.Issuer}, ${certificate.State}`;
  const expiry = relativeTime(Date.parse(certificate.ExpiresAt), Date.now());
  return `${certificate.Issuer}, expires ${expiry}`;
}

/** A figure of the traffic, which has no meaning without requests. */
function trafficColumn(title: string, of: (route: Route) => number, unit: string): Column<Route> {
  return {
    title,
    width: "80px",
    optional: true,
    value: of,
    cell: (route) => (route.Traffic.RequestsPerSecond ? `${of(route).toFixed(1)}${unit}` : "–"),
  };
}

const columns = (hasService: boolean): (Column<Route> | false)[] => [
  {
    title: "Route",
    wrap: true,
    value: nameOf,
    cell: (route) => (route.URL ? <Address url={route.URL} /> : nameOf(route)),
  },
  hasService && {
    title: "Service",
    width: "12%",
    optional: true,
    value: (route) => route.ServiceName,
    cell: (route) => <a href={href`/services/${route.ServiceName}`}>{route.ServiceName}</a>,
  },
  {
    title: "Tasks",
    width: "104px",
    value: (route) => statusOf(route).label,
    cell: (route) => <StatusBadge status={statusOf(route)} />,
  },
  { title: "Certificate", width: "13%", wrap: true, optional: true, value: certificateOf },
  trafficColumn("Rate", (route) => route.Traffic.RequestsPerSecond, "/s"),
  trafficColumn("Errors", (route) => 100 * route.Traffic.ErrorRatio, "%"),
  trafficColumn("Latency", (route) => 1000 * route.Traffic.LatencySeconds, " ms"),
  { title: "Waiting", width: "80px", optional: true, value: (route) => route.Traffic.Waiting },
  { title: "Actions", width: "140px", cell: rowActions },
];

function rowActions(route: Route) {
  const service = servicesById.value?.get(route.ServiceID);
  if (!service || !route.Host) return null;
  const [name, reason] = [nameOf(route), denied("service.update", service)];
  const hasLogin = route.Options.some((option) => option.startsWith("auth="));
  const hasSignOn = route.Options.some((option) => option.startsWith("forward-auth="));
  const look = { kind: "quiet", small: true } as const;
  return (
    <>
      {!adminOnly() && route.Certificate && route.Certificate.Issuer !== "secret" && (
        <Button
          {...look}
          icon={RefreshCw}
          label={`Renew the certificate of ${name}`}
          onClick={() => renew(route.Host)}
        />
      )}
      <Button
        {...look}
        icon={hasLogin || hasSignOn ? Lock : LockOpen}
        label={`${hasLogin ? "Replace the logins of" : "Require a login for"} ${name}`}
        denied={reason ?? (hasSignOn && "This route has single sign-on.")}
        onClick={() => editLogins(service, route)}
      />
      <Button
        {...look}
        icon={Pencil}
        label={`Edit ${name}`}
        denied={reason}
        onClick={() => editRoute(service, route)}
      />
      <RemoveButton name={name} denied={reason} onClick={() => removeRoute(service, name)} />
    </>
  );
}

export function AddRouteButton(props: { services: readonly ServiceRow[]; small?: boolean }) {
  const usable = props.services.filter((service) => !denied("service.update", service));
  const reason = denied("service.update", props.services[0]) ?? "There is no service yet.";
  return (
    <Button
      small={props.small}
      kind={props.small ? undefined : "primary"}
      icon={Plus}
      denied={!usable.length && reason}
      onClick={() => addRoute(usable)}
    >
      Add route
    </Button>
  );
}

/** One notice for each different problem. */
export function RouteProblems({ routes }: { routes: readonly Route[] }) {
  const byProblem = new Map<string, Route[]>();
  for (const route of routes.filter(problemOf)) {
    const known = byProblem.get(problemOf(route));
    if (known) known.push(route);
    else byProblem.set(problemOf(route), [route]);
  }
  return (
    <>
      {[...byProblem].slice(0, PROBLEMS_SHOWN_MAX).map(([problem, [first, ...others]]) => (
        <Notice
          key={problem}
          tone="warn"
          title={first && nameOf(first) + (others.length ? ` and ${others.length} more` : "")}
        >
          {capitalize(problem)}
        </Notice>
      ))}
    </>
  );
}

/** Without `services`, the routes of all. */
export function useRoutes(services?: readonly ServiceRow[]): Resource<Route[]> {
  const routed = services?.filter((service) => service.Addresses || services.length === 1);
  // The query has to fit into a request line.
  const ids =
    routed && routed.length <= QUERIED_MAX ? routed.map(({ ID }) => ID).join() : undefined;
  const routes = useResource<Route[]>(ids === "" ? undefined : "/proxy/v1/routes", {
    query: { service: ids },
    everyMs: TRAFFIC_MS,
  });
  const wanted = routed && new Set(routed.map(({ ID }) => ID));
  const data =
    ids === "" ? [] : routes.data?.filter((route) => wanted?.has(route.ServiceID) ?? true);
  return { ...routes, data };
}

export function RouteTable({
  services,
  title = "Routes",
}: {
  services?: readonly ServiceRow[];
  title?: string;
}) {
  const routes = useRoutes(services);
  const empty = services ? (
    <p class="card-body muted">No HTTPS address yet. A route gives a service one.</p>
  ) : (
    <Empty
      title="No routes yet"
      icon={Globe}
      command="swarm service update --route-add shop.example.com:8000 SERVICE"
    >
      A route sends the HTTPS requests for a host name to a port of a service's tasks. In a compose
      file it is the label swarm.route under deploy.labels.
    </Empty>
  );
  return (
    <Loaded of={routes}>
      {(rows) => (
        <>
          <RouteProblems routes={rows} />
          <Table
            noun="routes"
            title={services && title}
            prefix={services && "route-"}
            toolbar={services && <AddRouteButton small services={services} />}
            rows={rows}
            rowKey={keyOf}
            columns={columns(services?.length !== 1)}
            empty={empty}
          />
        </>
      )}
    </Loaded>
  );
}

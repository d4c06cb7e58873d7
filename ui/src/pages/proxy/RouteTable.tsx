// The HTTPS routes of all services or of one, with their certificates and recent traffic.

import { Globe } from "lucide-preact";
import { useResource } from "@/api/resource";
import { type Status, StatusBadge } from "@/components/Badge";
import { Empty } from "@/components/Empty";
import { Loaded, Notice } from "@/components/Notice";
import { type Column, Table } from "@/components/Table";
import { capitalize, relativeTime } from "@/lib/format";
import { href } from "@/router/match";

const TRAFFIC_MS = 2000;
const PROBLEMS_SHOWN_MAX = 5;

interface Route {
  Host: string;
  Path: string;
  URL: string;
  ServiceID: string;
  ServiceName: string;
  HealthyTasks: number;
  DesiredTasks: number;
  Error: string;
  Certificate?: { Issuer: string; State: string; ExpiresAt?: string | null; Error: string } | null;
  Traffic: { RequestsPerSecond: number; ErrorRatio: number; LatencySeconds: number };
}

const nameOf = (route: Route) => route.Host + route.Path || "Invalid label";
const keyOf = (route: Route) => `${route.ServiceID} ${nameOf(route)} ${route.Error}`;
const problemOf = (route: Route) => route.Error || route.Certificate?.Error || "";

function statusOf(route: Route): Status {
  if (route.Error) return { tone: "bad", label: "Not served" };
  const label = `${route.HealthyTasks} of ${route.DesiredTasks}`;
  if (!route.HealthyTasks) return { tone: "bad", label };
  return { tone: route.HealthyTasks < route.DesiredTasks ? "warn" : "good", label };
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
    width: "90px",
    optional: true,
    value: of,
    cell: (route) => (route.Traffic.RequestsPerSecond ? `${of(route).toFixed(1)}${unit}` : "–"),
  };
}

const columns = (hasService: boolean): (Column<Route> | false)[] => [
  {
    title: "Route",
    value: nameOf,
    cell: (route) =>
      route.URL && !route.Host.startsWith("*") ? (
        <a href={route.URL} target="_blank" rel="noreferrer">
          {nameOf(route)}
        </a>
      ) : (
        nameOf(route)
      ),
  },
  hasService && {
    title: "Service",
    value: (route) => route.ServiceName,
    cell: (route) => <a href={href`/services/${route.ServiceName}`}>{route.ServiceName}</a>,
  },
  {
    title: "Healthy",
    width: "120px",
    value: (route) => statusOf(route).label,
    cell: (route) => <StatusBadge status={statusOf(route)} />,
  },
  { title: "Certificate", optional: true, value: certificateOf },
  trafficColumn("Rate", (route) => route.Traffic.RequestsPerSecond, "/s"),
  trafficColumn("Errors", (route) => 100 * route.Traffic.ErrorRatio, "%"),
  trafficColumn("Latency", (route) => 1000 * route.Traffic.LatencySeconds, " ms"),
];

/** One notice for each different problem. */
function Problems({ routes }: { routes: readonly Route[] }) {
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

export function RouteTable({ service }: { service?: string }) {
  const routes = useResource<Route[]>("/proxy/v1/routes", {
    query: { service },
    everyMs: TRAFFIC_MS,
  });
  return (
    <Loaded of={routes}>
      {(rows) => (
        <>
          <Problems routes={rows} />
          <Table
            noun="routes"
            title={service && "Routes"}
            prefix={service && "route-"}
            rows={rows}
            rowKey={keyOf}
            columns={columns(!service)}
            empty={
              <Empty
                title="No routes yet"
                icon={Globe}
                command="swarm service update --route-add shop.example.com:8000 SERVICE"
              >
                A route sends the HTTPS requests for a host name to a port of a service's tasks. In
                a compose file it is the label swarm.route under deploy.labels.
              </Empty>
            }
          />
        </>
      )}
    </Loaded>
  );
}

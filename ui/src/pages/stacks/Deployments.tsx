import { GitCommitHorizontal } from "lucide-preact";
import type { ComponentChildren } from "preact";
import type { Application, Revision, ServiceRow, Source } from "@/api/wire";
import { Badge, type Status, StatusBadge } from "@/components/Badge";
import { Card } from "@/components/Card";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { type Column, Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { capitalize } from "@/lib/format";
import { sortBy } from "@/lib/lists";
import { isTroubled, toStatus } from "@/live/applications";
import { queryParam } from "@/router/location";
import { href } from "@/router/match";
import { denied } from "@/session/rights";
import { POLL_MS } from "../git/data";
import { shortCommit } from "../git/status";
import { Address } from "../proxy/Address";
import { ProxyOffNotice, useProxy } from "../proxy/ProxyStatus";
import { AddRouteButton, RouteProblems, useRoutes } from "../proxy/RouteTable";
import { ServiceNotices } from "../services/Notices";
import { DeploymentCard } from "./DeploymentCard";
import { useDeployments } from "./data";
import { type Entry, listEntries } from "./entries";
import { RevisionCards } from "./Revisions";

const SHOWN_MAX = 6;

interface Props {
  stack: string;
  application: Application | undefined;
  services: readonly ServiceRow[];
  source: Source | null;
  revisions: Revision[];
}

function Step(props: { title: string; status?: Status; children: ComponentChildren }) {
  return (
    <Card title={props.title} actions={props.status && <StatusBadge status={props.status} />}>
      {props.children}
    </Card>
  );
}

function More({ of }: { of: readonly unknown[] }) {
  return of.length > SHOWN_MAX ? <small>and {of.length - SHOWN_MAX} more</small> : null;
}

/** The newest deployment, the services and the addresses of a stack. */
function Steps({ application, services, source, last }: Props & { last: Entry | undefined }) {
  const states = application?.Services ?? [];
  const urls = [...new Set(services.flatMap(({ Addresses = [] }) => Addresses))];
  return (
    <div class="steps">
      <Step title="Last deployment" status={last?.status}>
        {last ? (
          <div>
            <p class="truncate">
              {last.deployment?.Commit && <code>{shortCommit(last.deployment.Commit)} </code>}
              {capitalize(last.text)}
            </p>
            <small>
              {last.author && `${last.author} · `}
              <Time at={last.time} />
            </small>
          </div>
        ) : (
          <p class="muted">
            {source ? "It starts when the repository is fetched." : "None is recorded."}
          </p>
        )}
      </Step>
      <Step title="Services">
        {!services.length && <p class="muted">They start after the build.</p>}
        {sortBy(states, ({ State }) => Number(!isTroubled(State)))
          .slice(0, SHOWN_MAX)
          .map(({ ID, Name, State }) => (
            <div key={ID} class="step-row">
              <a class="truncate" href={href`/services/${Name}`}>
                {Name}
              </a>
              <StatusBadge status={toStatus(State)} />
            </div>
          ))}
        <More of={states} />
      </Step>
      <Step
        title="Address"
        status={application?.AddressState && toStatus(application.AddressState)}
      >
        {urls.slice(0, SHOWN_MAX).map((url) => (
          <strong key={url} class="truncate">
            <Address url={url} />
          </strong>
        ))}
        <More of={urls} />
        {!services.length && (
          <p class="muted">{source?.Host || "Routes appear with their services."}</p>
        )}
        {services.length > 0 && !urls.length && (
          <div>
            <AddRouteButton small services={services} />
          </div>
        )}
      </Step>
    </div>
  );
}

const columnsOf = (stack: string, live: Entry | undefined): Column<Entry>[] => [
  {
    title: "Deployment",
    cell: ({ key, text, deployment, revision }) => (
      <a href={`${href`/stacks/${stack}/deployments`}?${key}`} title={text}>
        {deployment?.Commit && <code>{shortCommit(deployment.Commit)} </code>}
        {capitalize(text) || (revision ? `Revision ${revision}` : `Deployment ${deployment?.ID}`)}
      </a>
    ),
  },
  { title: "Result", width: "124px", cell: ({ status }) => <StatusBadge status={status} /> },
  {
    title: "Revision",
    width: "130px",
    optional: true,
    cell: (entry) => (
      <span class="row">
        {entry.revision || ""}
        {entry === live && <Badge>Current</Badge>}
      </span>
    ),
  },
  { title: "By", width: "16%", optional: true, cell: ({ author }) => author },
  { title: "Started", width: "130px", optional: true, cell: ({ time }) => <Time at={time} /> },
];

/** The deployments and revisions of a stack, with the newest or the one in the address. */
export function Deployments(props: Props) {
  const { stack, application, services, source, revisions } = props;
  const deployments = useDeployments(stack, POLL_MS.watched);
  const routes = useRoutes(services).data ?? [];
  const proxy = useProxy().data;
  const entries = listEntries(deployments.data ?? [], revisions);
  const ofRevision = (number: unknown) =>
    entries.find(({ revision }) => `${revision}` === `${number}`);
  const asked =
    entries.find(({ key }) => key === `id=${queryParam("id")}`) ??
    ofRevision(queryParam("revision"));
  const shown = asked ?? entries[0];
  const owner = services[0] ?? source ?? undefined;
  // The deployment shows the same task's error and lines, and the notices then only the remedies.
  const isExplained = shown === entries[0] && Boolean(shown?.deployment?.Failures?.length);
  return (
    <>
      <ServiceNotices rows={application?.Services} isBrief={isExplained} />
      <Steps {...props} last={entries[0]} />
      {routes.length > 0 && <ProxyOffNotice proxy={proxy} />}
      {proxy?.Enabled !== false && <RouteProblems routes={routes} />}
      <Loaded of={deployments}>
        {() => (
          <>
            {shown?.deployment && (
              <DeploymentCard
                {...{ stack, source, owner }}
                entry={shown}
                deployment={shown.deployment}
                isNewest={shown === entries[0]}
                live={application?.Revision}
              />
            )}
            <Table
              noun="deployments"
              title="Deployments"
              rows={entries}
              rowKey={({ key }) => key}
              columns={columnsOf(stack, ofRevision(application?.Revision))}
              empty={
                <Empty icon={GitCommitHorizontal} title="No deployments yet">
                  {!source &&
                    "Docker's client deploys a stack object by object, which records none."}
                </Empty>
              }
            />
            {shown && revisions.some(({ Revision }) => Revision === shown.revision) && (
              <RevisionCards
                stack={stack}
                revision={shown.revision}
                denied={denied("stack.rollback", owner)}
              />
            )}
          </>
        )}
      </Loaded>
    </>
  );
}

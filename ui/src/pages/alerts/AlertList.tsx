import { BellOff, CircleCheck } from "lucide-preact";
import { useState } from "preact/hooks";
import { useResource } from "@/api/resource";
import type { Alert, Channel } from "@/api/wire";
import { StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Empty } from "@/components/Empty";
import { Segments } from "@/components/Filters";
import { Loaded, Notice } from "@/components/Notice";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { capitalize } from "@/lib/format";
import { nodeName, nodes, services } from "@/live/store";
import { queryParam } from "@/router/location";
import { href } from "@/router/match";
import { adminOnly, denied } from "@/session/rights";
import { LastLines } from "../logs/LastLines";
import { silence } from "./actions";
import { ALERTS, CHANNELS, POLL, toneOf } from "./api";

/** Links a node or a service to its history, if it still exists, a volume to its copies or backups, and a stack. */
export function ObjectLink({ object, rule }: { object: string; rule?: string }) {
  const volume = object.match(/^volume\/(.+)/)?.[1];
  if (volume && rule?.startsWith("volume-"))
    return <a href={href`/volumes/-/${volume}`}>{object}</a>;
  if (!denied("backup.list")) {
    if (object === "backup") return <a href="/ui/backups">{object}</a>;
    if (volume) return <a href={href`/backups/${volume}`}>{object}</a>;
  }
  if (object === "proxy") return <a href="/ui/routes">{object}</a>;
  const stack = object.match(/^stack\/(.+)/)?.[1];
  if (stack) return <a href={href`/stacks/${stack}/deployments`}>{object}</a>;
  const node = nodes.value.find(({ ID }) => object === `node/${nodeName(ID)}`);
  if (node) return <a href={href`/nodes/${node.ID}`}>{object}</a>;
  const service = services.value.find(({ Name }) => object === `service/${Name}`);
  return service ? <a href={href`/services/${service.Name}`}>{object}</a> : object;
}

/** Reads the log only on request, since it may hold secrets. */
function FirstFailure({ task, object }: { task: string; object: string }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <details onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>Log of the first failed task</summary>
      {isOpen && (
        <LastLines task={task} allHref={href`/services/${object.replace("service/", "")}/logs`} />
      )}
    </details>
  );
}

function Details({ alert }: { alert: Alert }) {
  return (
    <div class="alert-text">
      <strong>{capitalize(alert.Summary)}</strong>
      {!alert.ResolvedAt && alert.Affects && <p>{capitalize(alert.Affects)}</p>}
      {!alert.ResolvedAt && <p class="muted">{capitalize(alert.Advice)}</p>}
      {!alert.ResolvedAt && alert.TaskID && !denied("task.logs", alert) && (
        <FirstFailure task={alert.TaskID} object={alert.Object} />
      )}
      {alert.ResolvedAt ? (
        <p class="muted">
          Resolved <Time at={alert.ResolvedAt} />
        </p>
      ) : (
        alert.SilencedUntil && (
          <p class="muted">Silenced until {new Date(alert.SilencedUntil).toLocaleString()}</p>
        )
      )}
    </div>
  );
}

export function AlertList() {
  const all = Boolean(queryParam("all"));
  const alerts = useResource<Alert[]>(ALERTS, { ...POLL, query: { all } });
  const channels = useResource<Channel[]>(adminOnly() ? undefined : CHANNELS, { on: ["alert"] });
  return (
    <>
      {channels.data?.length === 0 && (
        <Notice>
          Nobody is told of alerts yet. <a href="/ui/alerts/channels">Add a channel</a>.
        </Notice>
      )}
      <Loaded of={alerts}>
        {(rows) => (
          <Table
            noun="alerts"
            rows={rows}
            rowKey={(alert) => `${alert.ID} ${alert.Since}`}
            toolbar={
              <Segments
                label="State"
                param="all"
                options={[
                  ["", "Active"],
                  ["1", "All"],
                ]}
              />
            }
            empty={
              <Empty icon={CircleCheck} title={all ? "No alerts so far" : "No active alerts"} />
            }
            columns={[
              {
                title: "State",
                width: "108px",
                value: (alert) => (alert.ResolvedAt ? "resolved" : alert.Severity),
                cell: (alert) => (
                  <StatusBadge
                    status={
                      alert.ResolvedAt
                        ? { tone: "good", label: "Resolved" }
                        : { tone: toneOf(alert), label: capitalize(alert.Severity) }
                    }
                  />
                ),
              },
              {
                title: "Alert",
                wrap: true,
                value: (alert) => alert.Summary,
                cell: (alert) => <Details alert={alert} />,
              },
              {
                title: "Object",
                width: "20%",
                optional: true,
                value: (alert) => alert.Object,
                cell: (alert) => <ObjectLink object={alert.Object} rule={alert.Rule} />,
              },
              {
                title: "Since",
                width: "130px",
                optional: true,
                value: (alert) => alert.Since,
                cell: (alert) => <Time at={alert.Since} />,
              },
              {
                title: "Actions",
                width: "48px",
                cell: (alert) =>
                  !alert.ResolvedAt && (
                    <Button
                      kind="quiet"
                      small
                      icon={BellOff}
                      label={`Silence ${alert.Object}`}
                      denied={denied("alert.silence", alert)}
                      onClick={() => silence(alert.Object)}
                    />
                  ),
              },
            ]}
          />
        )}
      </Loaded>
    </>
  );
}

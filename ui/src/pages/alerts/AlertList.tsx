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
import { useApplications } from "@/live/applications";
import { queryParam } from "@/router/location";
import { adminOnly, denied } from "@/session/rights";
import { LastLines } from "../logs/LastLines";
import { silence } from "./actions";
import { adviceOf, summaryOf } from "./advice";
import { ALERTS, CHANNELS, POLL, toneOf } from "./api";
import { findPage } from "./links";

export function ObjectLink({ object, rule }: { object: string; rule?: string }) {
  const to = findPage(object, rule);
  return to ? <a href={to}>{object}</a> : object;
}

/** Reads the log only on request, since it may hold secrets. */
function FirstFailure({ task, object }: { task: string; object: string }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <details onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>Log of the first failed task</summary>
      {isOpen && <LastLines task={task} service={object.replace("service/", "")} />}
    </details>
  );
}

function Details({ alert, summary }: { alert: Alert; summary: string }) {
  return (
    <div class="alert-text">
      <strong>{capitalize(summary)}</strong>
      <p class="narrow-only">
        <ObjectLink object={alert.Object} rule={alert.Rule} />
      </p>
      {!alert.ResolvedAt && alert.Affects && <p>{capitalize(alert.Affects)}</p>}
      {!alert.ResolvedAt && <p class="muted">{capitalize(adviceOf(alert))}</p>}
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
  const isOfService = alerts.data?.some((alert) => alert.Object.startsWith("service/"));
  const applications = useApplications(isOfService ? {} : false).data;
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
                value: (alert) => summaryOf(alert, applications),
                cell: (alert) => <Details alert={alert} summary={summaryOf(alert, applications)} />,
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

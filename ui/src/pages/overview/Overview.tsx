// The first page: open alerts, a line about the cluster, and the applications.

import type { Alert, Application } from "@/api/wire";
import { StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card } from "@/components/Card";
import { Loaded, Notice } from "@/components/Notice";
import { Page } from "@/components/Page";
import { Time } from "@/components/Time";
import { capitalize, plural } from "@/lib/format";
import { sortBy } from "@/lib/lists";
import { useApplications } from "@/live/applications";
import { isUp, nodeStatus, quorumOf } from "@/live/status";
import { link, nodeName, nodes } from "@/live/store";
import { denied } from "@/session/rights";
import { summaryOf } from "../alerts/advice";
import { toneOf } from "../alerts/api";
import { findPage } from "../alerts/links";
import { useOpenAlerts } from "../alerts/open";
import { ApplicationTable } from "../applications/ApplicationTable";
import { NewApplicationButton } from "../applications/NewApplicationButton";

const ALERTS_SHOWN_MAX = 4;
const NODES_NAMED_MAX = 3;

export function Overview() {
  const applications = useApplications();
  const alerts = useOpenAlerts();
  return (
    <Page
      title="Application overview"
      subtitle={<ClusterLine />}
      actions={
        <>
          <Button href="/ui/stacks/-/new" denied={denied("stack.deploy")}>
            Deploy stack
          </Button>
          <NewApplicationButton />
        </>
      }
    >
      <OpenAlerts alerts={alerts.data ?? []} applications={applications.data} />
      <ClusterNotice />
      <Loaded of={applications}>
        {(rows) => <ApplicationTable rows={rows.filter(({ Kind }) => Kind !== "run")} />}
      </Loaded>
    </Page>
  );
}

function ClusterLine() {
  const all = nodes.value;
  if (!all.length || link.value !== "live" || !all.every(isUp)) return null;
  return (
    <a class="cluster-line dotted good" href="/ui/cluster">
      Cluster: {plural(all.length, "node")} ready
    </a>
  );
}

function ClusterNotice() {
  const down = nodes.value.filter((node) => !isUp(node));
  if (!down.length) return null;
  const quorum = quorumOf(nodes.value);
  const named = down
    .slice(0, NODES_NAMED_MAX)
    .map((node) => `${nodeName(node.ID)} is ${nodeStatus(node).label.toLowerCase()}`);
  return (
    <Notice
      tone="bad"
      title={`${down.length} of ${plural(nodes.value.length, "node")} not ready`}
      actions={
        <Button small href="/ui/cluster">
          Show the cluster
        </Button>
      }
    >
      {named.join(", ")}.
      {quorum.reachable < quorum.total &&
        quorum.spare === 0 &&
        " If one more manager fails, nothing can be changed."}
    </Notice>
  );
}

function OpenAlerts(props: { alerts: Alert[]; applications: Application[] | undefined }) {
  const { alerts, applications } = props;
  if (!alerts.length) return null;
  const shown = sortBy(alerts, (alert) => Number(alert.Severity !== "critical"));
  return (
    <Card
      title={plural(alerts.length, "open alert")}
      flush
      actions={<a href="/ui/alerts">Show all</a>}
    >
      <ul class="items open-alerts">
        {shown.slice(0, ALERTS_SHOWN_MAX).map((alert) => (
          <li key={alert.ID}>
            <StatusBadge status={{ tone: toneOf(alert), label: capitalize(alert.Severity) }} />
            <a class="grow" href={findPage(alert.Object, alert.Rule) ?? "/ui/alerts"}>
              {capitalize(summaryOf(alert, applications))}
            </a>
            <small class="optional">
              <Time at={alert.Since} />
            </small>
          </li>
        ))}
      </ul>
    </Card>
  );
}

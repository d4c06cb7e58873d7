import { StatusBadge } from "@/components/Badge";
import { Card, Facts } from "@/components/Card";
import { Notice } from "@/components/Notice";
import { type Link, Page } from "@/components/Page";
import { Time } from "@/components/Time";
import { cli } from "@/lib/command";
import { capitalize, shortId } from "@/lib/format";
import { hasFailed, isRunning, taskStatus } from "@/live/status";
import { servicesById, taskName, tasksById } from "@/live/store";
import { href, path } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { denied } from "@/session/rights";
import { Inspect, Missing, NodeLink } from "../common";
import { Logs } from "../logs/Logs";
import { TaskTerminal } from "../terminal/TaskTerminal";
import { Usage } from "../usage/Usage";

const LIST: Link = ["Services", "/ui/services"];

export function TaskPage({ params: { id = "", tab } }: PageProps) {
  const task = tasksById.value?.get(id);
  const service = task && servicesById.value?.get(task.ServiceID);
  if (!task || !service) {
    return <Missing noun="task" name={shortId(id)} list={LIST} isKnown={tasksById.value} />;
  }
  const base = href`/tasks/${id}`;
  return (
    <Page
      title={taskName(task)}
      crumbs={[LIST, [service.Name, href`/services/${service.Name}`]]}
      badge={<StatusBadge status={taskStatus(task)} />}
      tabs={[
        ["Details", base],
        ["Logs", `${base}/logs`],
        ["Terminal", `${base}/terminal`],
        ["Inspect", `${base}/inspect`],
      ]}
    >
      {task.Err && <Notice tone={hasFailed(task) ? "bad" : "warn"}>{capitalize(task.Err)}</Notice>}
      {!tab && isRunning(task) && (
        <Usage
          scope={{ service: service.ID }}
          task={id}
          denied={denied("container.stats", service)}
        />
      )}
      {!tab && (
        <Card>
          <Facts
            of={{
              ID: <code>{id}</code>,
              Node: <NodeLink id={task.NodeID} />,
              "Desired state": capitalize(task.DesiredState),
              "Last change": <Time at={task.Timestamp} />,
              Version: `${task.SpecVersion ?? ""} (${task.UpToDate ? "current" : "previous"})`,
              Container: task.ContainerID && <code>{shortId(task.ContainerID)}</code>,
            }}
          />
        </Card>
      )}
      {tab === "logs" && (
        <Logs
          path={path`/tasks/${id}/logs`}
          name={taskName(task)}
          command={cli("service logs --follow", id)}
        />
      )}
      {tab === "terminal" && <TaskTerminal service={service} tasks={[task]} />}
      {tab === "inspect" && <Inspect path={path`/tasks/${id}`} version={task.State} />}
    </Page>
  );
}

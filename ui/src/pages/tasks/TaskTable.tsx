import { ScrollText, SquareTerminal } from "lucide-preact";
import type { TaskRow } from "@/api/wire";
import { StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Empty } from "@/components/Empty";
import { Segments } from "@/components/Filters";
import { Loading } from "@/components/Notice";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { sortBy } from "@/lib/lists";
import { currentTasks, isRunning, taskStatus } from "@/live/status";
import { nodeName, servicesById, taskName, tasksById } from "@/live/store";
import { queryParam } from "@/router/location";
import { href } from "@/router/match";
import { denied } from "@/session/rights";
import { NodeLink } from "../common";

export function TaskTable({ tasks, hideNode }: { tasks: readonly TaskRow[]; hideNode?: boolean }) {
  if (!tasksById.value) return <Loading />;
  const chosen = queryParam("tasks") ? tasks : currentTasks(tasks);
  const newestFirst = sortBy(chosen, (task) => -Date.parse(task.Timestamp));
  return (
    <Table
      noun="tasks"
      rows={sortBy(newestFirst, taskName)}
      rowKey={(task) => task.ID}
      empty={<Empty title="No tasks" />}
      toolbar={
        <Segments
          label="Tasks"
          param="tasks"
          options={[
            ["", "Current"],
            ["all", "With history"],
          ]}
        />
      }
      columns={[
        {
          title: "Task",
          value: taskName,
          wrap: true,
          cell: (task) => (
            <>
              <a href={href`/tasks/${task.ID}`}>{taskName(task)}</a>
              <small class="narrow-only">{reasonOf(task)}</small>
            </>
          ),
        },
        {
          title: "State",
          width: "112px",
          value: (task) => taskStatus(task).label,
          cell: (task) => <StatusBadge status={taskStatus(task)} />,
        },
        !hideNode && {
          title: "Node",
          width: "12%",
          optional: true,
          value: (task) => nodeName(task.NodeID),
          cell: (task) => <NodeLink id={task.NodeID} />,
        },
        { title: "Reason", width: "34%", optional: true, wrap: true, value: reasonOf },
        {
          title: "Since",
          width: "124px",
          optional: true,
          value: (task) => Date.parse(task.Timestamp),
          cell: (task) => <Time at={task.Timestamp} />,
        },
        { title: "Actions", width: "76px", optional: true, cell: rowActions },
      ]}
    />
  );
}

function reasonOf(task: TaskRow): string {
  return task.Err ?? (isRunning(task) && !task.UpToDate ? "Runs a previous version" : "");
}

function rowActions(task: TaskRow) {
  const service = servicesById.value?.get(task.ServiceID);
  return (
    <>
      <Button
        kind="quiet"
        small
        icon={ScrollText}
        label={`Logs of ${taskName(task)}`}
        href={href`/tasks/${task.ID}/logs`}
        denied={denied("task.logs", service)}
      />
      <Button
        kind="quiet"
        small
        icon={SquareTerminal}
        label={`Terminal in ${taskName(task)}`}
        href={href`/tasks/${task.ID}/terminal`}
        denied={isRunning(task) ? denied("container.exec", service) : "The task is not running."}
      />
    </>
  );
}

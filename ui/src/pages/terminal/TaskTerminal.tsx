import { SquareTerminal } from "lucide-preact";
import { useEffect } from "preact/hooks";
import type { ServiceRow, TaskRow } from "@/api/wire";
import { Card } from "@/components/Card";
import { Empty } from "@/components/Empty";
import { SelectFilter } from "@/components/Filters";
import { Loading } from "@/components/Notice";
import { cli } from "@/lib/command";
import { sortBy } from "@/lib/lists";
import { isRunning } from "@/live/status";
import { nodeName, taskName, tasksById } from "@/live/store";
import { queryParam, setQueryParam } from "@/router/location";
import { denied } from "@/session/rights";
import { Terminal } from "./Terminal";

export function NoTerminal({ reason }: { reason: string }) {
  return (
    <Card flush>
      <Empty icon={SquareTerminal} title="No terminal">
        {reason}
      </Empty>
    </Card>
  );
}

/** A terminal in one of some tasks. Only “Reconnect” moves it from an ended task to the next. */
export function TaskTerminal({ service, tasks }: { service: ServiceRow; tasks: TaskRow[] }) {
  const running = sortBy(tasks.filter(isRunning), taskName);
  const task = tasks.find(({ ID }) => ID === queryParam("task")) ?? running[0];
  const id = task?.ID;
  useEffect(() => {
    if (id) setQueryParam("task", id);
  }, [id]);
  const reason = denied("container.exec", service);
  if (reason) return <NoTerminal reason={reason} />;
  if (!tasksById.value) return <Loading />;
  if (!task?.ContainerID) return <NoTerminal reason="A terminal needs a running task." />;
  const choices = [...new Set([...running, task])];
  const successor = running.find((t) => taskName(t) === taskName(task)) ?? running[0];
  const moveOn = successor && (() => setQueryParam("task", successor.ID));
  return (
    <Terminal
      key={task.ID}
      container={task.ContainerID}
      command={(shell) => cli("exec", task.Slot ? taskName(task) : task.ID, shell)}
      onReconnect={isRunning(task) ? undefined : moveOn}
      picker={
        <SelectFilter
          label="Task"
          param="task"
          options={choices.map((t) => [
            t.ID,
            `${taskName(t)} on ${nodeName(t.NodeID)}${isRunning(t) ? "" : " (ended)"}`,
          ])}
        />
      }
    />
  );
}

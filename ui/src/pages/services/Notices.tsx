import { useResource } from "@/api/resource";
import type { Answer, ServiceRow } from "@/api/wire";
import { Button } from "@/components/Button";
import { Notice } from "@/components/Notice";
import { capitalize } from "@/lib/format";
import { groupBy } from "@/lib/lists";
import {
  findProblemTask,
  isUpdating,
  isWanted,
  serviceStatus,
  updateProgress,
} from "@/live/status";
import { tasksOf } from "@/live/store";
import { href } from "@/router/match";
import { denied } from "@/session/rights";
import { LastLines } from "../logs/LastLines";
import { steerUpdate } from "./actions";

const NODES_NAMED_MAX = 5;

export function UpdateProgress({ service, isNamed }: { service: ServiceRow; isNamed?: boolean }) {
  if (!isUpdating(service)) return null;
  const isPaused = service.UpdateState?.endsWith("paused");
  const tasks = tasksOf(service);
  const { tone, label } = serviceStatus(service, tasks);
  return (
    <Notice
      tone={tone}
      title={`${label}${isNamed ? ` (${service.Name})` : ""}: ${updateProgress(service, tasks)}`}
      actions={
        <Button
          small
          denied={denied("service.update", service)}
          onClick={() => steerUpdate(service, isPaused ? "resume" : "pause")}
        >
          {isPaused ? "Resume" : "Pause"}
        </Button>
      }
    >
      {isPaused && capitalize(service.UpdateMessage ?? "")}
    </Notice>
  );
}

/** Says why tasks are missing: what each node has against a pending one, or a failed one's output. */
export function Problem({ service, isNamed }: { service: ServiceRow; isNamed?: boolean }) {
  const tasks = tasksOf(service);
  const task = findProblemTask(service, tasks);
  const problem = task?.Err;
  const isPending = tasks.some((task) => task.State === "pending" && task.Err && isWanted(task));
  const { data = [] } = useResource<Answer[]>(
    isPending && !denied("service.explain", service) ? "/doctor/v1/placement" : undefined,
    { query: { service: service.ID }, version: problem },
  );
  if (!task || !problem) return null;
  const obstacles = groupBy(
    data.filter((node) => node.Obstacle),
    (node) => node.Obstacle,
  );
  return (
    <Notice
      tone={service.Running ? "warn" : "bad"}
      title={isNamed ? `${service.Name}: ${problem}` : capitalize(problem)}
    >
      {[...obstacles].map(([obstacle, nodes]) => (
        <div key={obstacle}>
          {nodes.length > NODES_NAMED_MAX
            ? `${nodes.length} nodes`
            : nodes.map((node) => node.Name).join(", ")}
          : {obstacle}
        </div>
      ))}
      {task.State === "failed" && !denied("service.logs", service) && (
        <LastLines task={task.ID} allHref={href`/services/${service.Name}/logs`} />
      )}
    </Notice>
  );
}

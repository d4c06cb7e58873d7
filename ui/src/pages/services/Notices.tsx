import { useResource } from "@/api/resource";
import type { ServiceRow } from "@/api/types";
import { Button } from "@/components/Button";
import { Notice } from "@/components/Notice";
import { capitalize } from "@/lib/format";
import { groupBy } from "@/lib/lists";
import { isUpdating, isWanted, serviceProblem, serviceStatus, updateProgress } from "@/live/status";
import { tasksOf } from "@/live/store";
import { denied } from "@/session/rights";
import { steerUpdate } from "./actions";

const NODES_NAMED_MAX = 5;

export function UpdateProgress({ service }: { service: ServiceRow }) {
  if (!isUpdating(service)) return null;
  const isPaused = service.UpdateState?.endsWith("paused");
  const tasks = tasksOf(service);
  const { tone, label } = serviceStatus(service, tasks);
  return (
    <Notice
      tone={tone}
      title={`${label}: ${updateProgress(service, tasks)}`}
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

/** Says why tasks are missing, and for pending ones what each node has against them. */
export function Problem({ service }: { service: ServiceRow }) {
  const tasks = tasksOf(service);
  const problem = serviceProblem(service, tasks);
  const isPending = tasks.some((task) => task.State === "pending" && task.Err && isWanted(task));
  const { data = [] } = useResource<{ Name: string; Obstacle: string }[]>(
    isPending && !denied("service.explain", service) ? "/doctor/v1/placement" : undefined,
    { query: { service: service.ID }, version: problem },
  );
  if (!problem) return null;
  const obstacles = groupBy(
    data.filter((node) => node.Obstacle),
    (node) => node.Obstacle,
  );
  return (
    <Notice tone={service.Running ? "warn" : "bad"} title={capitalize(problem)}>
      {[...obstacles].map(([obstacle, nodes]) => (
        <div key={obstacle}>
          {nodes.length > NODES_NAMED_MAX
            ? `${nodes.length} nodes`
            : nodes.map((node) => node.Name).join(", ")}
          : {obstacle}
        </div>
      ))}
    </Notice>
  );
}

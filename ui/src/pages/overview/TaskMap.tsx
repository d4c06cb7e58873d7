import { Clock, Crown, Layers, Server } from "lucide-preact";
import type { TaskRow } from "@/api/wire";
import { StatusBadge } from "@/components/Badge";
import { Card } from "@/components/Card";
import { Empty } from "@/components/Empty";
import { SearchBox } from "@/components/Filters";
import { Loading } from "@/components/Notice";
import { now } from "@/components/Time";
import { plural } from "@/lib/format";
import { matcher, sortBy } from "@/lib/lists";
import { nodeStatus, taskStatus } from "@/live/status";
import {
  leaderId,
  nodes,
  nodesById,
  services,
  taskName,
  tasksById,
  tasksByNode,
} from "@/live/store";
import { queryParam } from "@/router/location";
import { href } from "@/router/match";
import { NodeLink } from "../common";
import { isOnMap, pickTiles, tileClass, tilesPerNode } from "./tiles";

const TITLE = "Tasks on nodes";
const NODES_MAX = 60;
const NAMED_TILES_MAX = 16;
const LEGEND = {
  good: "Running",
  outdated: "Previous version",
  busy: "Starting",
  warn: "Pending",
  bad: "Failed",
  plain: "Stopping",
};

export function TaskMap() {
  if (!tasksById.value)
    return (
      <Card title={TITLE}>
        <Loading />
      </Card>
    );
  const search = queryParam("q");
  const matches = matcher(search);
  const wanted = new Set(services.value.filter((s) => matches(s.Name)).map(({ ID }) => ID));
  const nowMs = Math.max(now.value, Date.now());
  // A user may have tasks on nodes that they cannot see.
  const ids = new Set([...nodes.value.map(({ ID }) => ID), ...tasksByNode.value.keys()]);
  const groups = [...ids]
    .map((id) => {
      const all = tasksByNode.value.get(id) ?? [];
      return { id, tasks: all.filter((t) => wanted.has(t.ServiceID) && isOnMap(t, nowMs)) };
    })
    .filter(({ id, tasks }) => tasks.length || (!search && nodesById.value?.has(id)));
  const placed = groups.filter(({ id }) => id);
  const shown = [...placed.slice(0, NODES_MAX), ...groups.filter(({ id }) => !id)];
  const isNamed = shown.every(({ tasks }) => tasks.length <= NAMED_TILES_MAX);
  return (
    <Card title={TITLE} actions={<SearchBox label="Filter by service" />}>
      <div class="map">
        {shown.map(({ id, tasks }) => (
          <NodeBox
            key={id}
            id={id}
            tasks={tasks}
            limit={isNamed ? NAMED_TILES_MAX : tilesPerNode(shown.length)}
            isNamed={isNamed}
          />
        ))}
      </div>
      {!shown.length && (
        <Empty icon={Layers} title={search ? `No tasks match “${search}”` : "No tasks yet"}>
          {!search && "Deploy a stack, and its tasks appear here as they start."}
        </Empty>
      )}
      <div class="legend">
        {Object.entries(LEGEND).map(([tone, label]) => (
          <span key={tone} class={`dotted ${tone}`}>
            {label}
          </span>
        ))}
        {placed.length > NODES_MAX && (
          <a href="/ui/nodes">{placed.length - NODES_MAX} more nodes</a>
        )}
      </div>
    </Card>
  );
}

function NodeBox(props: { id: string; tasks: TaskRow[]; limit: number; isNamed: boolean }) {
  const { id, tasks, isNamed } = props;
  const node = nodesById.value?.get(id);
  const status = node && nodeStatus(node);
  const isLeader = Boolean(id) && id === leaderId.value;
  const Icon = !id ? Clock : isLeader ? Crown : Server;
  const picked = sortBy(pickTiles(tasks, props.limit), taskName);
  const role = isLeader ? "Leader" : node && (node.ManagerStatus ? "Manager" : "Worker");
  return (
    <div class={`map-node ${id ? (status?.tone ?? "good") : "warn waiting"}`}>
      <div class="map-node-name">
        <Icon />
        <strong class="truncate">{id ? <NodeLink id={id} /> : "Waiting for a node"}</strong>
        {status && status.tone !== "good" ? <StatusBadge status={status} /> : <small>{role}</small>}
      </div>
      <div class="map-tasks">
        {picked.map((task) => {
          const label = `${taskName(task)}: ${task.Err || taskStatus(task).label}`;
          const tone = tileClass(task, node?.Status.State === "down");
          // Squares are too small and too many to be links; the node's page lists their tasks.
          return isNamed ? (
            <a
              key={task.ID}
              class={`map-task dotted ${tone}`}
              href={href`/tasks/${task.ID}`}
              title={label}
            >
              <span class="truncate">{taskName(task)}</span>
            </a>
          ) : (
            <span key={task.ID} class={`map-square ${tone}`} title={label} />
          );
        })}
        {!tasks.length && <small>No tasks</small>}
      </div>
      {!isNamed && tasks.length > 0 && (
        <small>
          {picked.length < tasks.length && `${picked.length} of `}
          {plural(tasks.length, "task")}
        </small>
      )}
    </div>
  );
}

import { useMemo, useRef } from "preact/hooks";
import { useResource } from "@/api/resource";
import type { Sample, Usage as TaskUsage } from "@/api/wire";
import { Notice } from "@/components/Notice";
import { bytes } from "@/lib/format";
import { UnreachableNodes } from "../common";
import { Chart } from "./Chart";
import { type Point, pointOf } from "./samples";

const SAMPLE_MS = 2000;
const KEPT_MS = 600_000;

interface Props {
  scope: { service: string } | { stack: string } | { node: string };
  /** Counts only this task. */
  task?: string;
  denied?: string;
}

/** CPU and memory of tasks, every few seconds from when the charts open. `History` has the past. */
export function Usage({ scope, task, denied }: Props) {
  const { data, error } = useResource<TaskUsage>(denied ? undefined : "/usage/v1", {
    query: scope,
    everyMs: SAMPLE_MS,
    isCached: false,
  });
  const past = useRef({ samples: [] as Sample[], points: [] as Point[] });
  const points = useMemo(() => {
    if (!data) return past.current.points;
    const samples = data.Tasks.filter(({ ID }) => !task || ID === task);
    const point = pointOf(samples, past.current.samples, Date.now());
    const kept = past.current.points.filter(({ timeMs }) => point.timeMs - timeMs < KEPT_MS);
    past.current = { samples, points: [...kept, point] };
    return past.current.points;
  }, [data, task]);
  if (denied) return null;
  const suffix = "node" in scope ? " of tasks" : "";
  const limit = points.at(-1)?.memoryLimit;
  return (
    <>
      {error && !data && <Notice tone="warn">No usage data: {error}</Notice>}
      <UnreachableNodes ids={data?.UnreachableNodes} />
      <div class="columns">
        <Chart
          title={`CPU${suffix}`}
          note="100% is one core"
          tone="busy"
          least={10}
          format={(percent) => `${Number(percent.toFixed(1))}%`}
          points={points.flatMap(({ timeMs, cpu }) => (cpu === undefined ? [] : [[timeMs, cpu]]))}
        />
        <Chart
          title={`Memory${suffix}`}
          note={limit ? `limit ${bytes(limit)}` : "no limit"}
          tone="outdated"
          least={2 ** 20}
          format={bytes}
          points={points.map(({ timeMs, memory }) => [timeMs, memory])}
        />
      </div>
    </>
  );
}

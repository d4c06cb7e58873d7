// What the histories of nodes, services and applications share.

import { useResource } from "@/api/resource";
import type { Alert, History as HistoryData, ServiceRow } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { Card } from "@/components/Card";
import { Segments } from "@/components/Filters";
import { grouped, plural } from "@/lib/format";
import { parseDuration } from "@/lib/units";
import { hasFailed } from "@/live/status";
import { taskName, tasksOf } from "@/live/store";
import { queryParam } from "@/router/location";
import { ALERTS } from "../alerts/api";
import { formatMoment } from "./HistoryChart";
import type { Mark } from "./layout";

const SPANS = ["1h", "6h", "24h", "7d", "30d"];
const LISTED_MARKS_MAX = 5;
export const REFRESH_MS = 30_000;

export const readSpan = () =>
  parseDuration(SPANS.find((span) => span === queryParam("span")) ?? "1h");

export function useAllAlerts() {
  return useResource<Alert[]>(ALERTS, { query: { all: true }, on: ["alert"], everyMs: REFRESH_MS });
}

export function SpanChoice({ history }: { history: HistoryData | undefined }) {
  return (
    <div class="row">
      <Segments
        label="Time span"
        param="span"
        options={SPANS.map((span, i) => [i ? span : "", span])}
      />
      {history && (
        <span class="muted">Means over {plural(history.StepSeconds / 60, "minute")}</span>
      )}
    </div>
  );
}

/** The failed tasks that are still in the services' history. Alerts mark earlier crash loops. */
export function listCrashes(services: readonly ServiceRow[]): Mark[] {
  return services
    .flatMap(tasksOf)
    .filter(hasFailed)
    .map((task) => {
      const time = Date.parse(task.Timestamp) / 1000;
      return {
        kind: "Crash",
        tone: "bad",
        time,
        end: time,
        text: `${taskName(task)}: ${task.Err ?? task.State}`,
      };
    });
}

export function Marks({ marks, error }: { marks: readonly Mark[]; error: string | undefined }) {
  // A crash loop would fill the list.
  const isRepeat = (mark: Mark) =>
    mark.kind === "Crash" && marks.find(({ text }) => text === mark.text) !== mark;
  const listed = marks.filter((mark) => !isRepeat(mark));
  const more = listed.length - LISTED_MARKS_MAX;
  return (
    <Card title="Deployments, crashes and alerts">
      <ul class="history-marks">
        {error && <li class="muted">Alerts are not marked: {error}</li>}
        {listed.slice(0, LISTED_MARKS_MAX).map(({ kind, tone, time, text }) => (
          <li key={`${time} ${text}`}>
            <span class="muted">{formatMoment(time)}</span>
            <Badge tone={tone}>{kind}</Badge>
            <span class="truncate" title={text}>
              {text}
            </span>
          </li>
        ))}
        {more > 0 && <li class="muted">and {grouped(more)} earlier</li>}
        {!marks.length && <li class="muted">None in this time.</li>}
      </ul>
    </Card>
  );
}

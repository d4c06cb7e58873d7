import { useState } from "preact/hooks";
import { useResource } from "@/api/resource";
import type { Alert, Capacity, History as HistoryData, ServiceUsage } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card } from "@/components/Card";
import { Segments } from "@/components/Filters";
import { Loaded, Notice } from "@/components/Notice";
import { Table } from "@/components/Table";
import { bytes, capitalize, grouped, plural } from "@/lib/format";
import { parseDuration } from "@/lib/units";
import { servicesById } from "@/live/store";
import { queryParam } from "@/router/location";
import { href, path } from "@/router/match";
import { ALERTS } from "../alerts/api";
import { type ChartSpec, formatMoment, HistoryChart } from "./HistoryChart";
import { listMarks, type Mark } from "./layout";

const SPANS = ["1h", "6h", "24h", "7d", "30d"];
const REFRESH_MS = 30_000;
const LISTED_MARKS_MAX = 5;
const LISTED_SERVICES_MAX = 10;

const percent = (share: number) => `${Number((100 * share).toFixed(1))}%`;
const rate = (count: number) => `${bytes(count)}/s`;

/** A node has a capacity, and a service has none. */
function chooseCharts(capacity: Capacity | null): ChartSpec[] {
  const cores = capacity?.CPUs || 1;
  const cpu: ChartSpec = {
    title: "CPU",
    note: capacity ? `of ${plural(cores, "CPU")}` : "100% is one core",
    format: percent,
    top: capacity ? 1 : undefined,
    least: 0.1,
    lines: [{ value: (point) => point.CPUs / cores }],
  };
  const memory: ChartSpec = {
    title: "Memory",
    note: capacity ? `of ${bytes(capacity.MemoryBytes)}` : "of all tasks",
    format: bytes,
    top: capacity?.MemoryBytes,
    least: 2 ** 20,
    lines: [
      { label: "mean", value: (point) => point.MemoryBytes },
      { label: "peak", value: (point) => point.PeakMemoryBytes },
    ],
  };
  const space: ChartSpec | null = capacity && {
    title: "Disk space",
    note: `of ${bytes(capacity.DiskBytes)}`,
    format: bytes,
    top: capacity.DiskBytes,
    least: 2 ** 20,
    lines: [{ value: (point) => point.DiskBytes }],
  };
  const rates = { note: "", format: rate, least: 1024 };
  const disk: ChartSpec = {
    ...rates,
    title: "Disk I/O",
    lines: [
      { label: "read", value: (point) => point.ReadRate },
      { label: "written", value: (point) => point.WriteRate },
    ],
  };
  const network: ChartSpec = {
    ...rates,
    title: "Network",
    lines: [
      { label: "in", value: (point) => point.ReceiveRate },
      { label: "out", value: (point) => point.SendRate },
    ],
  };
  return [cpu, memory, ...(space ? [space] : []), disk, network];
}

/** What a node or a service has used, with its deployments and alerts. */
export function History(props: { kind: "node" | "service"; id: string; name: string }) {
  const { kind, id, name } = props;
  const seconds = parseDuration(SPANS.find((span) => span === queryParam("span")) ?? "1h");
  const history = useResource<HistoryData>(path`/history/v1/${`${kind}s`}/${id}`, {
    query: { seconds, services: kind === "node" },
    everyMs: REFRESH_MS,
  });
  const alerts = useResource<Alert[]>(ALERTS, {
    query: { all: true },
    on: ["alert"],
    everyMs: REFRESH_MS,
  });
  const [pointer, setPointer] = useState<number | undefined>(undefined);
  return (
    <>
      <div class="row">
        <Segments
          label="Time span"
          param="span"
          options={SPANS.map((span, i) => [i ? span : "", span])}
        />
        {history.data && (
          <span class="muted">Means over {plural(history.data.StepSeconds / 60, "minute")}</span>
        )}
      </div>
      <Loaded of={history}>
        {(data) => {
          const marks = listMarks(data, alerts.data ?? [], `${kind}/${name}`);
          return (
            <>
              {data.Warnings.map((warning) => (
                <Notice key={warning} tone="warn">
                  {capitalize(warning)}
                </Notice>
              ))}
              {!data.Points.length && <Notice>Nothing was recorded in this time.</Notice>}
              <div class="history">
                {chooseCharts(data.Capacity).map((spec) => (
                  <HistoryChart
                    key={spec.title}
                    {...spec}
                    history={data}
                    marks={marks}
                    pointer={pointer}
                    onPointer={setPointer}
                  />
                ))}
                <Marks marks={marks} error={alerts.error} />
              </div>
              {data.Services.length > 0 && <Services rows={data.Services} />}
            </>
          );
        }}
      </Loaded>
    </>
  );
}

function Marks({ marks, error }: { marks: readonly Mark[]; error: string | undefined }) {
  const more = marks.length - LISTED_MARKS_MAX;
  return (
    <Card title="Deployments and alerts">
      <ul class="history-marks">
        {error && <li class="muted">Alerts are not marked: {error}</li>}
        {marks.slice(0, LISTED_MARKS_MAX).map(({ kind, tone, time, text }) => (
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

function Services({ rows }: { rows: readonly ServiceUsage[] }) {
  const [isComplete, setComplete] = useState(false);
  const number = (title: string, value: (row: ServiceUsage) => number, format = bytes) => ({
    title,
    value,
    cell: (row: ServiceUsage) => format(value(row)),
  });
  return (
    <Table
      title="Mean use by service"
      noun="services"
      rows={isComplete ? rows : rows.slice(0, LISTED_SERVICES_MAX)}
      rowKey={(row) => row.ID}
      empty={null}
      toolbar={
        rows.length > LISTED_SERVICES_MAX && (
          <Button small pressed={isComplete} onClick={() => setComplete(!isComplete)}>
            Show all {grouped(rows.length)}
          </Button>
        )
      }
      columns={[
        {
          title: "Service",
          value: (row) => row.Name,
          cell: ({ ID, Name }) =>
            servicesById.value?.has(ID) ? (
              <a href={href`/services/${Name}/history`}>{Name}</a>
            ) : (
              `${Name} (removed)`
            ),
        },
        number("CPU", (row) => row.CPUs, percent),
        number("Memory", (row) => row.MemoryBytes),
        { ...number("Peak memory", (row) => row.PeakMemoryBytes), optional: true },
        { ...number("Disk I/O", (row) => row.ReadRate + row.WriteRate, rate), optional: true },
        { ...number("Network", (row) => row.ReceiveRate + row.SendRate, rate), optional: true },
      ]}
    />
  );
}

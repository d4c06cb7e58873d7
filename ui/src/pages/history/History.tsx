import { useState } from "preact/hooks";
import { useResource } from "@/api/resource";
import type { Capacity, History as HistoryData, Point, ServiceUsage } from "@/api/wire";
import { Button } from "@/components/Button";
import { Loaded, Notice } from "@/components/Notice";
import { Table } from "@/components/Table";
import { bytes, capitalize, grouped, plural } from "@/lib/format";
import { servicesById } from "@/live/store";
import { href, path } from "@/router/match";
import { type ChartSpec, HistoryChart } from "./HistoryChart";
import { listMarks } from "./layout";
import { listCrashes, Marks, REFRESH_MS, readSpan, SpanChoice, useAllAlerts } from "./parts";
import { RequestChart, useRequests } from "./Requests";

const LISTED_SERVICES_MAX = 10;

const percent = (share: number) => `${Number((100 * share).toFixed(1))}%`;
const rate = (count: number) => `${bytes(count)}/s`;

/** A node has a capacity, and a service has none. */
function chooseCharts(capacity: Capacity | null): ChartSpec<Point>[] {
  const cores = capacity?.CPUs || 1;
  const cpu: ChartSpec<Point> = {
    title: "CPU",
    note: capacity ? `of ${plural(cores, "CPU")}` : "100% is one core",
    format: percent,
    top: capacity ? 1 : undefined,
    least: 0.1,
    lines: [{ value: (point) => point.CPUs / cores }],
  };
  const memory: ChartSpec<Point> = {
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
  const space: ChartSpec<Point> | null = capacity && {
    title: "Disk space",
    note: `of ${bytes(capacity.DiskBytes)}`,
    format: bytes,
    top: capacity.DiskBytes,
    least: 2 ** 20,
    lines: [{ value: (point) => point.DiskBytes }],
  };
  const rates = { note: "", format: rate, least: 1024 };
  const disk: ChartSpec<Point> = {
    ...rates,
    title: "Disk I/O",
    lines: [
      { label: "read", value: (point) => point.ReadRate },
      { label: "written", value: (point) => point.WriteRate },
    ],
  };
  const network: ChartSpec<Point> = {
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
  const seconds = readSpan();
  const service = kind === "service" ? servicesById.value?.get(id) : undefined;
  const requests = useRequests(service?.Addresses && { service: id }).data;
  const history = useResource<HistoryData>(path`/history/v1/${`${kind}s`}/${id}`, {
    query: { seconds, services: kind === "node" },
    everyMs: REFRESH_MS,
  });
  const alerts = useAllAlerts();
  const [pointer, setPointer] = useState<number | undefined>(undefined);
  return (
    <>
      <SpanChoice history={history.data} />
      <Loaded of={history}>
        {(data) => {
          const marks = listMarks(
            data,
            alerts.data ?? [],
            `${kind}/${name}`,
            listCrashes(service ? [service] : []),
          );
          return (
            <>
              {data.Warnings.map((warning) => (
                <Notice key={warning} tone="warn">
                  {capitalize(warning)}
                </Notice>
              ))}
              {!data.Points.length && <Notice>Nothing was recorded in this time.</Notice>}
              <div class="history">
                {requests && (
                  <RequestChart
                    history={requests}
                    marks={marks}
                    pointer={pointer}
                    onPointer={setPointer}
                  />
                )}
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

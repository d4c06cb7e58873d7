import { useState } from "preact/hooks";
import { useResource } from "@/api/resource";
import type { History as HistoryData, ServiceRow } from "@/api/wire";
import { Loaded, Notice } from "@/components/Notice";
import { capitalize } from "@/lib/format";
import { useDeployments } from "../stacks/data";
import { HistoryChart } from "./HistoryChart";
import { listMarks, type Mark } from "./layout";
import { listCrashes, Marks, REFRESH_MS, readSpan, SpanChoice, useAllAlerts } from "./parts";

export function useRequests(scope: { stack?: string; service?: string } | undefined) {
  return useResource<HistoryData>(scope && "/history/v1/requests", {
    query: { ...scope, seconds: readSpan() },
    everyMs: REFRESH_MS,
  });
}

interface ChartProps {
  history: HistoryData;
  marks: readonly Mark[];
  pointer: number | undefined;
  onPointer: (pointer: number | undefined) => void;
}

export function RequestChart({ history, ...shared }: ChartProps) {
  // The last step is not over.
  const minutes = (time: number) =>
    Math.max(60, Math.min(history.StepSeconds, history.Until - time)) / 60;
  return (
    <HistoryChart
      {...shared}
      title="Requests"
      note="in a minute"
      format={(count) => `${Number(count.toPrecision(3))}`}
      least={10}
      lines={[
        { label: "all", value: (point) => point.Requests / minutes(point.Time) },
        { label: "errors", value: (point) => point.Errors / minutes(point.Time) },
      ]}
      history={{ ...history, Points: history.Requests }}
    />
  );
}

/** The requests of a stack, with its deployments, crashes and alerts. */
export function StackHistory({
  stack,
  services,
}: {
  stack: string;
  services: readonly ServiceRow[];
}) {
  const requests = useRequests({ stack });
  const alerts = useAllAlerts();
  const [pointer, setPointer] = useState<number | undefined>(undefined);
  const deployments = (useDeployments(stack).data ?? [])
    .filter(({ Revision }) => Revision)
    .map(({ Subject, Revision, StartedAt, FinishedAt, Outcome }): Mark => {
      const time = Date.parse(FinishedAt || StartedAt) / 1000;
      const tone = Outcome === "failed" ? "warn" : "plain";
      return {
        kind: "Deployment",
        tone,
        time,
        end: time,
        text: `Revision ${Revision}: ${Subject}`,
      };
    });
  const objects = [`stack/${stack}`, ...services.map(({ Name }) => `service/${Name}`)];
  return (
    <>
      <SpanChoice history={requests.data} />
      <Loaded of={requests}>
        {(data) => {
          const marks = listMarks(data, alerts.data ?? [], objects, [
            ...deployments,
            ...listCrashes(services),
          ]);
          return (
            <>
              {data.Warnings.map((warning) => (
                <Notice key={warning} tone="warn">
                  {capitalize(warning)}
                </Notice>
              ))}
              {!services.some(({ Addresses }) => Addresses) && (
                <Notice>
                  Only the requests of routes are counted, and this application has none.
                </Notice>
              )}
              <RequestChart history={data} marks={marks} pointer={pointer} onPointer={setPointer} />
              <Marks marks={marks} error={alerts.error} />
            </>
          );
        }}
      </Loaded>
    </>
  );
}

import { CalendarClock } from "lucide-preact";
import type { Service } from "@/api/wire";
import { StatusBadge, type Tone } from "@/components/Badge";
import { Empty } from "@/components/Empty";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { capitalize } from "@/lib/format";
import { href } from "@/router/match";

const TONES: Record<string, Tone> = {
  running: "busy",
  complete: "good",
  failed: "bad",
  missed: "warn",
};
// The clock of a task's node may differ a little from the leader's.
const MARGIN_MS = 2000;

const shift = (time: string, ms: number) => new Date(Date.parse(time) + ms).toISOString();

/** The schedule of a job, and its last runs with their logs. */
export function Runs({ service, nextAt }: { service: Service; nextAt: string | undefined }) {
  const { Name, Labels } = service.Spec;
  return (
    <Table
      title="Runs"
      noun="runs"
      prefix="run-"
      rows={[...(service.JobStatus?.Runs ?? [])].reverse()}
      rowKey={(run) => `${run.DueAt} ${run.JobIteration?.Index}`}
      toolbar={
        <span>
          <code>{Labels?.["swarm.job.schedule"]}</code>
          {nextAt && ` · Next run: ${new Date(nextAt).toLocaleString()}`}
        </span>
      }
      empty={<Empty icon={CalendarClock} title="No run yet" />}
      columns={[
        { title: "Due", cell: ({ DueAt }) => <Time at={DueAt} /> },
        {
          title: "Result",
          width: "130px",
          cell: ({ Outcome }) => (
            <StatusBadge status={{ tone: TONES[Outcome] ?? "plain", label: capitalize(Outcome) }} />
          ),
        },
        {
          title: "Duration",
          width: "100px",
          optional: true,
          cell: ({ StartedAt, EndedAt }) =>
            StartedAt &&
            EndedAt &&
            `${Math.round((Date.parse(EndedAt) - Date.parse(StartedAt)) / 1000)} s`,
        },
        { title: "Reason", width: "40%", optional: true, wrap: true, cell: (run) => run.Reason },
        {
          title: "Log",
          width: "80px",
          cell: ({ StartedAt, EndedAt }) =>
            StartedAt && (
              <a
                href={href`/services/${Name}/logs?since=${shift(StartedAt, -MARGIN_MS)}&until=${EndedAt ? shift(EndedAt, MARGIN_MS) : ""}`}
              >
                Log
              </a>
            ),
        },
      ]}
    />
  );
}

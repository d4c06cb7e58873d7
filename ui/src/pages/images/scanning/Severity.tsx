import type { Finding } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { capitalize, grouped } from "@/lib/format";
import { countsOf } from "./findings";

const CLASSES: Record<string, string> = {
  critical: "severity-critical",
  high: "severity-high",
  medium: "warn",
  low: "busy",
};

const classOf = (severity: string) => CLASSES[severity] ?? "plain";

export function Severity({ of }: { of: string }) {
  return <span class={`badge ${classOf(of)}`}>{capitalize(of)}</span>;
}

/** The counts by severity, for a narrow place. With `max`, only the worst severities. */
export function SeverityCounts({ findings, max }: { findings: readonly Finding[]; max?: number }) {
  const counts = countsOf(findings);
  const text = counts.map(([severity, count]) => `${count} ${severity}`).join(", ");
  return (
    <span class="badges" role="img" aria-label={text} title={text}>
      {counts.slice(0, max).map(([severity, count]) => (
        <span key={severity} class={`badge ${classOf(severity)}`}>
          {count} {severity.charAt(0).toUpperCase()}
        </span>
      ))}
    </span>
  );
}

export function SeveritySummary({
  findings,
  isCovered,
}: {
  findings: readonly Finding[];
  isCovered: boolean;
}) {
  const counts = countsOf(findings);
  if (!counts.length) {
    return (
      <div class="row">
        <Badge tone={isCovered ? "good" : "plain"}>
          {isCovered ? "No findings" : "No findings in what is covered"}
        </Badge>
      </div>
    );
  }
  return (
    <>
      <div class="severity-bar">
        {counts.map(([severity, count]) => (
          <span key={severity} class={classOf(severity)} style={{ flexGrow: count }} />
        ))}
      </div>
      <div class="row">
        {counts.map(([severity, count]) => (
          <span key={severity} class={`badge ${classOf(severity)}`}>
            {grouped(count)} {severity}
          </span>
        ))}
      </div>
    </>
  );
}

import { useMemo } from "preact/hooks";
import type { Column } from "@/components/Table";
import { useReport } from "./data";
import { summariesByImage } from "./findings";
import { SeverityCounts } from "./Severity";

const UNSCANNED = "it has not been scanned yet";

/** A column with the findings of each row's image, from one request. An empty name has none. */
export function useFindingsColumn<T>(nameOf: (row: T) => string): Column<T> {
  const { data: report, error } = useReport({});
  const summaries = useMemo(() => report && summariesByImage(report), [report]);
  const note = (text: string, reason?: string) => (
    <span class="muted" title={reason}>
      {text}
    </span>
  );
  const cell = (row: T) => {
    if (!nameOf(row)) return note("–");
    if (!report) return error ? note("Unknown", error) : note("…");
    if (report.Database.AgeSeconds === null) return note("No advisories");
    const summary = summaries?.get(nameOf(row));
    if (summary?.findings.length) return <SeverityCounts findings={summary.findings} max={3} />;
    if (!summary) return note("None");
    const reasons = summary.gaps.map(({ Subject, Reason }) => `${Subject}: ${Reason}`).join("\n");
    const isUnread = summary.gaps.some(({ Reason }) => Reason === UNSCANNED);
    return note(isUnread ? "Not scanned" : "Not fully covered", reasons);
  };
  return { title: "Findings", width: "160px", cell };
}

// Counting and merging of findings. Pure.

import type { Affected, DatabaseStatus, Finding, Gap, VulnList } from "@/api/wire";
import { plural } from "@/lib/format";
import { groupBy } from "@/lib/lists";

/** The worst first. */
export const SEVERITIES = ["critical", "high", "medium", "low", "negligible", "unknown"];
const STALE_DAYS = 7;
const DAY_SECONDS = 86_400;

export const rankOf = ({ Severity }: Finding) => SEVERITIES.indexOf(Severity);

/** Without a severity, all findings pass. */
export function isAtLeast(finding: Finding, severity: string): boolean {
  return !SEVERITIES.includes(severity) || rankOf(finding) <= SEVERITIES.indexOf(severity);
}

export function countsOf(findings: readonly Finding[]): [severity: string, count: number][] {
  const groups = groupBy(findings, (finding) => finding.Severity);
  return SEVERITIES.flatMap((severity) => {
    const count = groups.get(severity)?.length;
    return count ? [[severity, count]] : [];
  });
}

export function packageKey({ ID, Package, Version, FixedVersion, Severity }: Finding): string {
  return JSON.stringify([ID, Package, Version, FixedVersion, Severity]);
}

/** One row for a vulnerability of a package, in whichever layers it is. */
export function merged(rows: readonly Affected[]): Affected[] {
  const union = (lists: string[][]) => [...new Set(lists.flat())].sort();
  return Array.from(groupBy(rows, (row) => packageKey(row.Finding)).values(), (same) => ({
    ...(same[0] as Affected),
    Services: union(same.map((row) => row.Services)),
    Images: union(same.map((row) => row.Images)),
  }));
}

export interface Summary {
  findings: Finding[];
  /** Why the findings may be incomplete. */
  gaps: Gap[];
}

export function summariesByImage({ Findings, NotCovered }: VulnList): Map<string, Summary> {
  const summaries = new Map<string, Summary>();
  const of = (image: string) => {
    const summary = summaries.get(image) ?? { findings: [], gaps: [] };
    summaries.set(image, summary);
    return summary;
  };
  for (const { Finding, Images } of Findings)
    for (const image of Images) of(image).findings.push(Finding);
  for (const { Gap, Images } of NotCovered) for (const image of Images) of(image).gaps.push(Gap);
  return summaries;
}

export function databaseWarnings({ AgeSeconds, Error: failure }: DatabaseStatus): string[] {
  const days = Math.floor((AgeSeconds ?? 0) / DAY_SECONDS);
  return [
    AgeSeconds === null && "There are no advisories yet, so no vulnerability can be found.",
    (AgeSeconds ?? 0) > STALE_DAYS * DAY_SECONDS &&
      `The advisories are ${plural(days, "day")} old.`,
    failure && `The last download of advisories failed: ${failure}`,
  ].filter((warning): warning is string => Boolean(warning));
}

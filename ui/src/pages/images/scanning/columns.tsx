// The columns that all tables of findings have.

import type { Finding } from "@/api/wire";
import type { Column } from "@/components/Table";
import { rankOf } from "./findings";
import { Severity } from "./Severity";

export function findingColumns<T>(findingOf: (row: T) => Finding): Column<T>[] {
  return [
    {
      title: "Severity",
      width: "96px",
      // The rank sorts, and the word can be searched for.
      value: (row) => `${rankOf(findingOf(row)) + 1}. ${findingOf(row).Severity}`,
      cell: (row) => <Severity of={findingOf(row).Severity} />,
    },
    { title: "Package", value: (row) => findingOf(row).Package },
    { title: "Version", optional: true, value: (row) => findingOf(row).Version },
    {
      title: "Fixed in",
      optional: true,
      value: (row) => findingOf(row).FixedVersion,
      cell: (row) => findingOf(row).FixedVersion || <span class="muted">No fix</span>,
    },
  ];
}

export const SEVERITY_FILTER = [
  ["", "Any severity"],
  ["critical", "Critical"],
  ["high", "High or worse"],
  ["medium", "Medium or worse"],
  ["low", "Low or worse"],
] as const;

export const STATE_FILTER = [
  ["", "Open"],
  ["dismissed", "Dismissed"],
] as const;

// What makes a list of findings incomplete.

import type { DatabaseStatus, Gap } from "@/api/wire";
import { Button } from "@/components/Button";
import { Notice } from "@/components/Notice";
import { type Column, Table } from "@/components/Table";
import { pathname } from "@/router/location";
import { adminOnly } from "@/session/rights";
import { ImageLinks } from "../parts";
import { databaseWarnings } from "./findings";

const ADVISORIES = "/vulnerabilities/-/advisories";

export function DatabaseNotice({ database }: { database: DatabaseStatus }) {
  const warnings = databaseWarnings(database);
  const hasLink = !adminOnly() && pathname.value !== ADVISORIES;
  if (!warnings.length) return null;
  return (
    <Notice
      tone="warn"
      actions={
        hasLink && (
          <Button small href={`/ui${ADVISORIES}`}>
            Update advisories
          </Button>
        )
      }
    >
      {warnings.join("\n")}
    </Notice>
  );
}

type Row = Gap & { Images?: string[] };

export function NotCovered({ gaps }: { gaps: readonly Row[] }) {
  if (!gaps.length) return null;
  const columns: (Column<Row> | false)[] = [
    { title: "What", wrap: true, value: (gap) => gap.Subject },
    { title: "Why", wrap: true, value: (gap) => gap.Reason },
    gaps.some((gap) => gap.Images) && {
      title: "Images",
      wrap: true,
      cell: (gap) => <ImageLinks names={gap.Images ?? []} />,
    },
  ];
  return (
    <Table
      title="Not covered"
      noun="parts that are not covered"
      prefix="gaps-"
      rows={gaps}
      rowKey={(gap) => `${gap.Subject} ${gap.Reason}`}
      columns={columns}
      empty={null}
    />
  );
}

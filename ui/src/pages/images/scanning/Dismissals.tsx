import { EyeOff } from "lucide-preact";
import type { Dismissal } from "@/api/wire";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { type Column, Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { href } from "@/router/match";
import { denied } from "@/session/rights";
import { RemoveButton } from "../../common";
import { useDismissals } from "./data";
import { scopeOf, undismiss } from "./dismissing";

export const DISMISSAL_COLUMNS: Column<Dismissal>[] = [
  {
    title: "Vulnerability",
    width: "160px",
    value: (row) => row.Vulnerability,
    cell: (row) => <a href={href`/vulnerabilities/${row.Vulnerability}`}>{row.Vulnerability}</a>,
  },
  { title: "For", wrap: true, optional: true, value: scopeOf },
  { title: "Reason", wrap: true, value: (row) => row.Reason },
  { title: "By", width: "110px", optional: true, value: (row) => row.Author },
  {
    title: "Expires",
    width: "110px",
    optional: true,
    value: (row) => Date.parse(row.ExpiresAt),
    cell: (row) => <Time at={row.ExpiresAt} />,
  },
  {
    title: "Actions",
    width: "48px",
    cell: (row) => (
      <RemoveButton
        name={`the dismissal of ${row.Vulnerability}`}
        denied={denied("vuln.dismiss", row)}
        onClick={() => undismiss(row)}
      />
    ),
  },
];

export function Dismissals() {
  return (
    <Loaded of={useDismissals()}>
      {(rows) => (
        <Table
          noun="dismissals"
          rows={rows}
          rowKey={(row) => row.ID}
          columns={DISMISSAL_COLUMNS}
          empty={
            <Empty icon={EyeOff} title="No dismissals">
              Open a finding that does not matter to you, and dismiss it with a reason and an
              expiry.
            </Empty>
          }
        />
      )}
    </Loaded>
  );
}

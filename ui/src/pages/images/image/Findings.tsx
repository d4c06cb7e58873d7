import { ShieldCheck, X } from "lucide-preact";
import type { Finding } from "@/api/wire";
import { Button } from "@/components/Button";
import { openDialog } from "@/components/Dialog";
import { Empty } from "@/components/Empty";
import { Segments, SelectFilter } from "@/components/Filters";
import { type Column, Table } from "@/components/Table";
import { shortId } from "@/lib/format";
import { queryParam, setQueryParam } from "@/router/location";
import { findingColumns, SEVERITY_FILTER, STATE_FILTER } from "../scanning/columns";
import { isAtLeast, packageKey } from "../scanning/findings";
import { FindingDialog, type Subject } from "./FindingDialog";

export function Findings(props: Subject) {
  const { scan } = props;
  const layer = queryParam("layer");
  const numbers = new Map(scan.Layers.map(({ Digest }, i) => [shortId(Digest), i + 1]));
  const rows = (queryParam("state") ? scan.Dismissed : scan.Findings).filter(
    (finding) =>
      isAtLeast(finding, queryParam("severity")) && (!layer || shortId(finding.Layer) === layer),
  );
  const columns: Column<Finding>[] = [
    {
      title: "Vulnerability",
      width: "160px",
      value: (finding) => finding.ID,
      cell: (finding) => (
        <button
          type="button"
          class="cell-link"
          onClick={() => openDialog(<FindingDialog {...props} finding={finding} />)}
        >
          {finding.ID}
        </button>
      ),
    },
    ...findingColumns((finding: Finding) => finding),
    {
      title: "Layer",
      width: "64px",
      optional: true,
      value: (finding) => numbers.get(shortId(finding.Layer)) ?? 0,
    },
    { title: "Summary", width: "32%", optional: true, value: (finding) => finding.Summary },
  ];
  return (
    <Table
      noun="findings"
      rows={rows}
      rowKey={(finding) => `${packageKey(finding)} ${finding.Path}`}
      columns={columns}
      toolbar={
        <>
          <SelectFilter label="Severity" param="severity" options={SEVERITY_FILTER} />
          <Segments label="State" param="state" options={STATE_FILTER} />
          {layer && (
            <Button small icon={X} onClick={() => setQueryParam("layer", "")}>
              Only layer {numbers.get(layer) ?? layer}
            </Button>
          )}
        </>
      }
      empty={<Empty icon={ShieldCheck} title="No such findings" />}
    />
  );
}

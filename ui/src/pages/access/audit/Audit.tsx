import { Download, ScrollText, X } from "lucide-preact";
import type { AuditRecord } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Facts } from "@/components/Card";
import { Command } from "@/components/Code";
import { Dialog, openDialog } from "@/components/Dialog";
import { download } from "@/components/download";
import { Empty } from "@/components/Empty";
import { SelectFilter } from "@/components/Filters";
import { Loading, Notice } from "@/components/Notice";
import { Page } from "@/components/Page";
import { type Column, Table } from "@/components/Table";
import { cli, flag } from "@/lib/command";
import { capitalize, grouped } from "@/lib/format";
import { queryParam, setQueryParam } from "@/router/location";
import { useAuditLog } from "./follow";
import { detailsOf, keyOf, objectOf, RECORDS_MAX, toneOf } from "./records";

const HOURS: Record<string, number> = { hour: 1, week: 168, all: 0 };
const HOURS_DEFAULT = 24;
const PERIODS = [
  ["hour", "Last hour"],
  ["", "Last 24 hours"],
  ["week", "Last 7 days"],
  ["all", "All time"],
] as const;
const RESULTS = [
  ["", "Any result"],
  ...["ok", "failed", "denied", "running", "interrupted", "unknown"].map(
    (result) => [result, capitalize(result)] as const,
  ),
] as const;
const CLOCK = new Intl.DateTimeFormat("en", {
  month: "short",
  day: "numeric",
  hour: "2-digit",
  minute: "2-digit",
  second: "2-digit",
  hourCycle: "h23",
});

function RecordDialog({ record }: { record: AuditRecord }) {
  return (
    <Dialog title={record.Action}>
      <div class="dialog-body">
        <Facts
          of={{
            Time: record.Time,
            Result: <Badge tone={toneOf(record)}>{record.Result}</Badge>,
            Reason: record.Reason,
            User: record.User && `${record.User} (${record.UserKind})`,
            Source: record.Source,
            Object: [record.Kind, objectOf(record)].filter(Boolean).join(" "),
            "Object ID": record.ObjectID && <code>{record.ObjectID}</code>,
            Details: detailsOf({ ...record, Reason: "" }),
            "HTTP status": record.Status,
            Duration: record.Seconds && `${record.Seconds.toFixed(3)} s`,
            Node: record.Node,
            Request: record.ID && <code>{record.ID}</code>,
          }}
        />
      </div>
    </Dialog>
  );
}

const COLUMNS: Column<AuditRecord>[] = [
  {
    title: "Time",
    width: "146px",
    optional: true,
    value: (record) => record.Time,
    cell: ({ Time }) => <time dateTime={Time}>{CLOCK.format(new Date(Time))}</time>,
  },
  {
    title: "User",
    value: (record) => record.User ?? "",
    cell: ({ User, Time }) => (
      <>
        {User}
        <small class="second-line">{CLOCK.format(new Date(Time))}</small>
      </>
    ),
  },
  {
    title: "Action",
    width: "136px",
    value: (record) => record.Action,
    cell: (record) => (
      <>
        <button
          type="button"
          class="cell-link"
          onClick={() => openDialog(<RecordDialog record={record} />)}
        >
          {record.Action}
        </button>
        <small class="second-line">{objectOf(record)}</small>
      </>
    ),
  },
  { title: "Object", width: "24%", optional: true, value: objectOf },
  {
    title: "Result",
    width: "88px",
    value: (record) => record.Result,
    cell: (record) => <Badge tone={toneOf(record)}>{record.Result}</Badge>,
  },
  { title: "Details", width: "18%", optional: true, value: detailsOf },
  { title: "Source", width: "120px", optional: true, value: (record) => record.Source ?? "" },
];

function save(records: readonly AuditRecord[]): void {
  const lines = records.map((record) => `${JSON.stringify(record)}\n`).reverse();
  download("audit.jsonl", new Blob(lines, { type: "application/x-ndjson" }));
}

export function Audit() {
  const [hours, user] = [HOURS[queryParam("since")] ?? HOURS_DEFAULT, queryParam("user")];
  const log = useAuditLog({ seconds: hours * 3600, user, result: queryParam("result") });
  const { records, error } = log;
  return (
    <Page
      title="Audit log"
      subtitle="Who did what, on all managers. New records appear as they are written."
      actions={
        <>
          <Command
            text={cli(
              "audit",
              "--follow",
              flag("since", hours ? `${hours}h` : ""),
              flag("user", user),
            )}
          />
          {records && (
            <Button icon={Download} onClick={() => save(records)}>
              Download
            </Button>
          )}
        </>
      }
    >
      {error && <Notice tone={records ? "warn" : "bad"}>{capitalize(error)}</Notice>}
      {log.warnings?.length ? (
        <Notice tone="warn">{log.warnings.map(capitalize).join("\n")}</Notice>
      ) : null}
      {log.isTruncated && (
        <Notice>
          Only the newest {grouped(RECORDS_MAX)} records are shown and searched. The command below
          prints all.
        </Notice>
      )}
      {(records || !error) && (
        <Table
          noun="records"
          rows={records ?? []}
          rowKey={keyOf}
          columns={COLUMNS}
          toolbar={
            <>
              <SelectFilter label="Period" param="since" options={PERIODS} />
              <SelectFilter label="Result" param="result" options={RESULTS} />
              {user && (
                <Button small icon={X} onClick={() => setQueryParam("user", "")}>
                  Only {user}
                </Button>
              )}
            </>
          }
          empty={
            records ? (
              <Empty icon={ScrollText} title="No records">
                Choose a longer period, or another result.
              </Empty>
            ) : (
              <Loading />
            )
          }
        />
      )}
    </Page>
  );
}

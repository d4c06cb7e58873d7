import { ScrollText } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Request as LoggedRequest } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Page } from "@/components/Page";
import { type Column, Table } from "@/components/Table";
import { bytes } from "@/lib/format";
import { nodeName } from "@/live/store";
import type { PageProps } from "@/router/Routes";
import { PROXY } from "./api";

const POLL_MS = 3000;

const toneOf = (status: number) =>
  status < 0 || status >= 500 ? "bad" : status >= 400 ? "warn" : "good";

const COLUMNS: Column<LoggedRequest>[] = [
  {
    title: "Time",
    width: "92px",
    value: (row) => row.time,
    cell: ({ time }) => <time dateTime={time}>{new Date(time).toTimeString().slice(0, 8)}</time>,
  },
  { title: "Client", width: "16%", optional: true, value: (row) => row.client },
  { title: "Request", value: (row) => `${row.method} ${row.host}${row.path}` },
  {
    title: "Status",
    width: "76px",
    value: (row) => row.status,
    cell: ({ status }) => <Badge tone={toneOf(status)}>{status < 0 ? "None" : status}</Badge>,
  },
  {
    title: "Size",
    width: "96px",
    optional: true,
    value: (row) => row.bytes,
    cell: (row) => bytes(row.bytes),
  },
  {
    title: "Duration",
    width: "96px",
    optional: true,
    value: (row) => row.milliseconds,
    cell: (row) => `${row.milliseconds} ms`,
  },
];

export function AccessLog({ params: { node = "" } }: PageProps) {
  const log = useResource<LoggedRequest[]>(`${PROXY}/log`, {
    query: { node },
    everyMs: POLL_MS,
    isCached: false,
  });
  return (
    <Page
      title={`Access log of ${nodeName(node)}`}
      crumbs={[["Routes", "/ui/routes"]]}
      subtitle="The last requests that this node has received, the newest first."
    >
      <Loaded of={log}>
        {(rows) => (
          <Table
            noun="requests"
            rows={rows.map((row, i) => ({ ...row, key: `${i}` }))}
            rowKey={(row) => row.key}
            columns={COLUMNS}
            empty={<Empty icon={ScrollText} title="No requests yet" />}
          />
        )}
      </Loaded>
    </Page>
  );
}

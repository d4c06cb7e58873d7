import { LayoutGrid } from "lucide-preact";
import type { Application } from "@/api/wire";
import { StatusBadge } from "@/components/Badge";
import { Empty } from "@/components/Empty";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { shortUrl } from "@/lib/format";
import { sortBy } from "@/lib/lists";
import { toStatus } from "@/live/applications";
import { href } from "@/router/match";
import { shortCommit } from "../git/status";
import { AddressLinks } from "../proxy/Address";
import { NewApplicationButton } from "./NewApplicationButton";

const ORDER: Record<string, number> = { bad: 0, warn: 1 };
const NONE = <span class="muted">–</span>;

function pageOf({ Kind, Name, State }: Application): string {
  if (Kind === "service") return href`/services/${Name}`;
  return href`/stacks/${Name}` + (State.Cause === "deployment-failed" ? "/deployments" : "");
}

const addressesOf = ({ Services }: Application) => [
  ...new Set(Services.flatMap(({ Addresses = [] }) => Addresses)),
];

const liveOf = ({ Commit, Revision }: Application) =>
  Commit ? shortCommit(Commit) : Revision ? `Revision ${Revision}` : "";

function LastBackup({ application: { Backup, Kind, Name } }: { application: Application }) {
  if (!Backup) return NONE;
  const to = Kind === "stack" ? href`/stacks/${Name}/backups` : "/ui/backups";
  return (
    <a class={`toned ${Backup.Tone}`} href={to}>
      {Backup.Tone === "good" ? <Time at={Backup.TakenAt} /> : Backup.Label}
    </a>
  );
}

function Errors({
  application: { RequestsPerSecond, ErrorRatio = 0 },
}: {
  application: Application;
}) {
  if (!RequestsPerSecond) return NONE;
  return <span class={ErrorRatio ? "toned bad" : undefined}>{(100 * ErrorRatio).toFixed(1)}%</span>;
}

/** Those that need attention come first. */
export function ApplicationTable({ rows }: { rows: readonly Application[] }) {
  return (
    <Table
      noun="applications"
      rows={sortBy(rows, ({ State }) => ORDER[State.Tone] ?? 2)}
      rowKey={({ Kind, Name }) => `${Kind} ${Name}`}
      empty={
        <Empty icon={LayoutGrid} title="No applications yet" action={<NewApplicationButton />}>
          Deploy a git repository, a compose file or an image, and give it an HTTPS address.
        </Empty>
      }
      columns={[
        {
          title: "Application",
          value: (row) => row.Name,
          cell: (row) => (
            <>
              <a href={pageOf(row)}>{row.Name}</a>
              {row.State.Reason ? (
                <small class="state-reason" title={row.State.Reason}>
                  {row.State.Reason}
                </small>
              ) : (
                <small class="second-line">{addressesOf(row).map(shortUrl).join(", ")}</small>
              )}
            </>
          ),
        },
        {
          title: "State",
          width: "160px",
          value: (row) => row.State.Label,
          cell: (row) => <StatusBadge status={toStatus(row.State)} />,
        },
        {
          title: "Address",
          width: "19%",
          optional: true,
          value: (row) => addressesOf(row).map(shortUrl).join(", "),
          cell: (row) =>
            addressesOf(row).length ? <AddressLinks urls={addressesOf(row)} /> : NONE,
        },
        {
          title: "Live",
          width: "100px",
          optional: true,
          value: liveOf,
          cell: (row) => (row.Commit ? <code>{liveOf(row)}</code> : liveOf(row) || NONE),
        },
        {
          title: "Requests",
          width: "88px",
          optional: true,
          value: (row) => row.RequestsPerSecond ?? 0,
          cell: ({ RequestsPerSecond: rate }) => (rate ? `${rate.toFixed(1)}/s` : NONE),
        },
        {
          title: "Errors",
          width: "72px",
          optional: true,
          value: (row) => row.ErrorRatio ?? 0,
          cell: (row) => <Errors application={row} />,
        },
        {
          title: "Last backup",
          width: "130px",
          optional: true,
          value: ({ Backup }) => Backup?.TakenAt ?? Backup?.Label ?? "",
          cell: (row) => <LastBackup application={row} />,
        },
      ]}
    />
  );
}

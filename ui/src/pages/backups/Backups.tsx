import { Archive, ArchiveRestore, ShieldCheck, Trash2 } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useResource } from "@/api/resource";
import type { BackupSet, BackupStatus, Target } from "@/api/wire";
import { StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { Empty } from "@/components/Empty";
import { Loaded, Notice } from "@/components/Notice";
import { Page } from "@/components/Page";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { capitalize } from "@/lib/format";
import { href } from "@/router/match";
import { adminOnly, denied } from "@/session/rights";
import { backUp, backUpEverything, drill, verify } from "./actions";
import { findLastGood, isPresent, TARGET } from "./api";
import { cannotBackUp, useBackups } from "./data";
import { Jobs } from "./Jobs";
import { LastGood, LastRestored, MissingVolumes, Problems, statusOf, TargetNotices } from "./parts";

export function Backups() {
  const { jobs, sets, status, poll } = useBackups();
  const target = useResource<Target>(adminOnly() ? undefined : TARGET, poll);
  const excluded =
    status.data?.Excluded?.filter((text) => !status.data?.Omitted.includes(text)) ?? [];
  const error = target.error ?? status.error ?? jobs.error;
  return (
    <Page
      title="Backups"
      actions={
        <>
          <Button icon={Trash2} href="/ui/trash">
            Trash
          </Button>
          {target.data?.URL && (
            <>
              <Button icon={ShieldCheck} onClick={verify}>
                Verify
              </Button>
              <Button icon={ArchiveRestore} onClick={drill}>
                Drill
              </Button>
              <Button
                kind="primary"
                icon={Archive}
                denied={cannotBackUp(status.data)}
                onClick={backUpEverything}
              >
                Back up everything
              </Button>
            </>
          )}
        </>
      }
    >
      {error && !sets.error && <Notice tone="warn">{capitalize(error)}</Notice>}
      <TargetNotices status={status.data} />
      <MissingVolumes />
      {target.data?.URL && <TargetCard target={target.data} />}
      <Loaded of={sets}>{(rows) => <SetTable rows={rows} status={status.data} />}</Loaded>
      {excluded.length > 0 && (
        <Card title="Not backed up" flush>
          <ul class="items">
            {excluded.map((text) => (
              <li key={text}>{capitalize(text)}</li>
            ))}
          </ul>
        </Card>
      )}
      <Jobs jobs={jobs.data ?? []} sets={sets.data ?? []} />
    </Page>
  );
}

function TargetCard({ target }: { target: Target }) {
  const cluster = target.Cluster;
  return (
    <div class="columns">
      <Card
        title="Target"
        actions={
          <Button small href="/ui/backups/-/target">
            Change
          </Button>
        }
      >
        <Facts
          of={{
            URL: <code>{target.URL}</code>,
            Endpoint: target.Endpoint && <code>{target.Endpoint}</code>,
            Schedule: (
              <>
                <code>{target.Schedule}</code> in UTC
              </>
            ),
            Drills: target.DrillSchedule ? (
              <>
                <code>{target.DrillSchedule}</code> in UTC
              </>
            ) : (
              "On request"
            ),
          }}
        />
      </Card>
      <Card title="The cluster's state and images">
        <Problems set={cluster} />
        <Facts
          of={{
            "Last good backup": <LastGood set={cluster} />,
            "Last restored": <LastRestored set={cluster} />,
            "Next backup": !target.IsRestored && <Time at={cluster?.NextAt} />,
          }}
        />
      </Card>
    </div>
  );
}

export function SetTable(props: {
  rows: BackupSet[];
  status: BackupStatus | undefined;
  empty?: ComponentChildren;
}) {
  const { rows, status } = props;
  if (!rows.length && status?.HasTarget === false) return null;
  return (
    <Table
      noun="volumes"
      rows={rows}
      rowKey={(set) => set.ID}
      empty={
        props.empty ?? (
          <Empty icon={Archive} title="No volumes are backed up">
            The named volumes of services appear here by themselves.
          </Empty>
        )
      }
      columns={[
        {
          title: "Volume",
          wrap: true,
          value: (set) => [set.Name, ...set.Problems].join("\n"),
          cell: (set) => (
            <div class="alert-text">
              <a href={href`/backups/${set.Name}?node=${set.NodeID}`}>{set.Name}</a>
              {set.Problems.map((problem) => (
                <p key={problem}>{problem}</p>
              ))}
            </div>
          ),
        },
        { title: "Node", width: "10%", optional: true, value: (set) => set.Node },
        {
          title: "State",
          width: "164px",
          value: (set) => statusOf(set).label,
          cell: (set) => <StatusBadge status={statusOf(set)} />,
        },
        { title: "Method", width: "84px", optional: true, value: (set) => set.Method },
        {
          title: "Last good backup",
          width: "146px",
          optional: true,
          value: (set) => findLastGood(set)?.TakenAt ?? "",
          cell: (set) => <LastGood set={set} />,
        },
        {
          title: "Last restored",
          width: "126px",
          optional: true,
          value: (set) => set.RestoredAt,
          cell: (set) => <LastRestored set={set} />,
        },
        {
          title: "Next",
          width: "116px",
          optional: true,
          value: (set) => set.NextAt,
          cell: (set) => <Time at={status?.IsRestored ? "" : set.NextAt} />,
        },
        {
          title: "Actions",
          width: "48px",
          cell: (set) =>
            isPresent(set) &&
            !denied("backup.create", set) && (
              <Button
                kind="quiet"
                small
                icon={Archive}
                label={`Back up now: ${set.Name} on ${set.Node}`}
                denied={cannotBackUp(status)}
                onClick={() => backUp(set)}
              />
            ),
        },
      ]}
    />
  );
}

import { X } from "lucide-preact";
import type { BackupSet, Job } from "@/api/wire";
import type { Tone } from "@/components/Badge";
import { Meter, StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { bytes, capitalize } from "@/lib/format";
import { findCancel } from "./actions";
import { isOpen } from "./api";

const TONES: Record<string, Tone> = {
  queued: "plain",
  running: "busy",
  done: "good",
  failed: "bad",
};
const KINDS: Record<string, string> = {
  backup: "Backup of",
  restore: "Restore of",
  verify: "Verification of",
  drill: "Drill of",
  remove: "Deletion of backups of",
  prune: "Expiry of backups of",
};

const titleOf = (job: Job) => `${KINDS[job.Kind] ?? capitalize(job.Kind)} ${job.Title}`;

function Progress({ job: { Done, Total } }: { job: Job }) {
  if (!Total) return Done ? <p class="muted">{bytes(Done)}</p> : null;
  return (
    <p class="metered muted">
      {bytes(Done)} of {bytes(Total)}
      <Meter value={Done} of={Total} />
    </p>
  );
}

/** Jobs that run, then those that wait, and then those that have ended. */
export function Jobs({ jobs, sets }: { jobs: readonly Job[]; sets: readonly BackupSet[] }) {
  if (!jobs.length) return null;
  const rows = [
    ...jobs.filter((job) => job.State === "running"),
    ...jobs.filter((job) => job.State === "queued"),
    ...jobs.filter((job) => !isOpen(job)),
  ];
  return (
    <Table
      title="Jobs"
      noun="jobs"
      prefix="job-"
      rows={rows}
      rowKey={(job) => job.ID}
      empty={null}
      columns={[
        {
          title: "State",
          width: "112px",
          value: (job) => job.State,
          cell: ({ State }) => (
            <StatusBadge status={{ tone: TONES[State] ?? "plain", label: capitalize(State) }} />
          ),
        },
        { title: "Job", width: "28%", optional: true, wrap: true, value: titleOf },
        {
          title: "Step or result",
          wrap: true,
          value: (job) => job.Message,
          cell: (job) => (
            <div class="job-text">
              <strong class="narrow-only">{titleOf(job)}</strong>
              <p>{capitalize(job.Message)}</p>
              {job.State === "running" && <Progress job={job} />}
            </div>
          ),
        },
        {
          title: "Created",
          width: "130px",
          optional: true,
          value: (job) => job.CreatedAt,
          cell: (job) => <Time at={job.CreatedAt} />,
        },
        {
          title: "Actions",
          width: "48px",
          cell: (job) => {
            const set = sets.find(({ ID }) => ID === job.SetID);
            const cancel = isOpen(job) && findCancel(job, set);
            if (!cancel) return null;
            return (
              <Button
                kind="quiet"
                small
                icon={X}
                label={`Cancel: ${titleOf(job)}`}
                onClick={cancel}
              />
            );
          },
        },
      ]}
    />
  );
}

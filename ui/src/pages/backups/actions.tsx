import { askFirst, get, post } from "@/api/client";
import type { Backup, BackupSet, ClusterVolumeList, Coverage, Job } from "@/api/wire";
import { Affected, openAction } from "@/components/action";
import { Notice } from "@/components/Notice";
import { cli, flag } from "@/lib/command";
import { capitalize, plural, shortId } from "@/lib/format";
import { nodeName, nodesById } from "@/live/store";
import { adminOnly, denied } from "@/session/rights";
import { nodeReference } from "../common";
import { nodeField } from "../local";
import { isPresent, TARGET, VOLUMES } from "./api";

/** A volume, which need not have backups yet. Without `NodeID`, its name has to be unique. */
export type VolumeChoice = Pick<BackupSet, "Name" | "NodeID" | "Node">;

function nodeFlag({ NodeID, Node }: VolumeChoice): string[] {
  return flag("node", nodesById.value?.has(NodeID) ? nodeReference(NodeID) : Node || NodeID);
}

export function backUp(volume: VolumeChoice): void {
  openAction({
    title: `Back up ${volume.Name}`,
    verb: "Back up",
    description: "With the method pause or stop, the volume's tasks may be interrupted briefly.",
    command: () => cli("volume backup", nodeFlag(volume), volume.Name),
    run: async () => {
      await post(`${VOLUMES}/backup`, { Name: volume.Name, Node: volume.NodeID });
    },
  });
}

const localTime = (time: string) => new Date(time).toLocaleString();

/** Returns the backup whose log leads to a local time. Its own time is cut to whole seconds. */
function findBase(set: BackupSet, time: string): Backup | undefined {
  const isBefore = (backup: Backup) => Date.parse(backup.TakenAt) < Date.parse(time);
  return set.Backups.find((backup) => isBefore(backup) && !backup.Flaw && !backup.Damage);
}

/** Whether `to` is another volume that exists, which the user has then agreed to replace. */
async function askToReplace(set: BackupSet, to: string | undefined, node: string | undefined) {
  if (!to || to === set.Name) return false;
  const { Volumes } = await get<ClusterVolumeList>("/volumes", { query: { node: node || "*" } });
  const found = Volumes?.filter(({ Name }) => Name === to) ?? [];
  const nodes = found.map(({ NodeID }) => nodeName(NodeID || node || "")).join(", ");
  if (found.length)
    askFirst("leave-data", [
      `Volume ${to} exists on ${nodes}. This replaces its content, and restarts its tasks.`,
    ]);
  return found.length > 0;
}

export function restore(set: BackupSet, backup: Backup): void {
  const others = nodeField().options?.filter(([id]) => id !== set.NodeID) ?? [];
  const home = isPresent(set) ? set.Node : `${set.Node} (or another, if it was removed)`;
  const isBind = set.Name.startsWith("/");
  const to = {
    label: "To another volume",
    placeholder: "Name",
    hint: isBind
      ? "A bind mount is restored into a new volume."
      : `Leave this empty to restore ${set.Name} itself.`,
  };
  const node = {
    label: "Node",
    options: [["", home] as const, ...others],
    hint: isPresent(set)
      ? `Another node needs another volume name, unless ${set.Node} is down.`
      : undefined,
  };
  const periods = set.Periods.map(({ Start, End }) => `${localTime(Start)} to ${localTime(End)}`);
  const time = {
    label: "Time",
    kind: "time",
    hint: `Restores that moment instead of this backup. The log covers ${periods.join(", and ")}.`,
  } as const;
  // A field that the user may not use is left out, and so has no value.
  const fields = {
    ...(periods.length > 0 && { time }),
    ...(!denied("volume.create", set) && { to }),
    node,
  };
  openAction<string>({
    title: `Restore ${set.Name}`,
    verb: "Restore",
    danger: true,
    description:
      `The volume gets the content of backup ${shortId(backup.ID)} from ` +
      `${new Date(backup.TakenAt).toLocaleString()}. ` +
      (isBind
        ? "The bind mount stays as it is."
        : "The tasks that use it are restarted. Its former content is kept, as a volume of its own."),
    fields,
    preview: ({ to, node }) => (
      <>
        {backup.Damage && (
          <Notice tone="bad" title="This backup is damaged">
            {capitalize(backup.Damage)}
          </Notice>
        )}
        {backup.Flaw && (
          <Notice tone="warn" title="This backup is inconsistent">
            {capitalize(backup.Flaw)}
          </Notice>
        )}
        <Affected
          names={[
            `Volume ${to || set.Name} on ${node ? nodeName(node) : home}, and the tasks that use it`,
          ]}
        />
      </>
    ),
    command: ({ time, to, node }) =>
      cli(
        "volume restore",
        time ? flag("at", new Date(time).toISOString()) : flag("id", shortId(backup.ID)),
        flag("to", to),
        flag("node", node && nodeReference(node)),
        set.Name,
      ),
    acceptFlag: "--force",
    run: async ({ time, to, node }) => {
      const base = time ? findBase(set, time) : backup;
      if (!base) throw new Error(`${set.Name} has no backup from before that time.`);
      const Force = !isBind && (await askToReplace(set, to, node));
      await post(`${VOLUMES}/restore`, {
        Name: set.Name,
        BackupID: base.ID,
        Before: time ? Date.parse(time) / 1000 : 0,
        To: to,
        Force,
        Node: node,
      });
    },
  });
}

export function removeBackup(set: BackupSet, backup: Backup): void {
  openAction({
    title: `Delete a backup of ${set.Name}`,
    verb: "Delete",
    danger: true,
    description: "This cannot be undone.",
    affects: [`Backup ${shortId(backup.ID)} from ${new Date(backup.TakenAt).toLocaleString()}`],
    command: () => cli("volume rm-backups", flag("id", shortId(backup.ID)), set.Name),
    run: async () => {
      await post(`${VOLUMES}/remove`, { Name: set.Name, BackupID: backup.ID });
    },
  });
}

export function cancelRestore(set: BackupSet): void {
  openAction({
    title: `Cancel the restore of ${set.Name}`,
    verb: "End the restore",
    danger: true,
    description:
      set.State === "awaiting restore"
        ? "The services that wait for it start on an empty volume. Its backups stay."
        : "This ends all restores of this volume that run or wait. Its backups stay.",
    command: () => cli("volume restore --cancel", nodeFlag(set), set.Name),
    run: async () => {
      await post(`${VOLUMES}/cancel`, { Name: set.Name, Node: set.NodeID });
    },
  });
}

const VOLUME_JOBS = {
  backup: { action: "backup.create", command: "volume backup --cancel" },
  remove: { action: "backup.remove", command: "volume rm-backups --cancel" },
} as const;

/** Returns what cancels a job, if the user may do that. `set` is missing for the cluster's own. */
export function findCancel(job: Job, set: BackupSet | undefined): (() => void) | undefined {
  const open = (command: string, send: () => Promise<void>) => () =>
    openAction({
      title: `Cancel the job for ${job.Title}`,
      verb: "End the job",
      danger: true,
      description: "Its command is killed, and paused or stopped tasks resume.",
      command: () => command,
      run: async () => {
        await send();
      },
    });
  if (set && job.Kind === "restore")
    return denied("backup.restore", set) ? undefined : () => cancelRestore(set);
  if (set && (job.Kind === "backup" || job.Kind === "remove")) {
    const { action, command } = VOLUME_JOBS[job.Kind];
    if (denied(action, set)) return undefined;
    return open(cli(command, nodeFlag(set), set.Name), () =>
      post(`${VOLUMES}/${job.Kind}/cancel`, { Name: set.Name, Node: set.NodeID }),
    );
  }
  if (adminOnly()) return undefined;
  return open(cli("backup-target cancel", shortId(job.ID)), () =>
    post(`${TARGET}/cancel`, undefined, { query: { job: job.ID } }),
  );
}

function describeQueued({ Jobs, Excluded, Unknown }: Coverage, noun: string) {
  const queued = `Queued ${plural(Jobs.length, noun)}.`;
  const missing = [...Unknown, ...Excluded];
  if (!missing.length) return queued;
  return (
    <>
      <p>{queued}</p>
      <Notice tone="warn" title="Not backed up">
        {missing.map(capitalize).join("\n")}
      </Notice>
    </>
  );
}

export function backUpEverything(): void {
  openAction({
    title: "Back up everything",
    verb: "Back up",
    description: "This backs up the cluster's state, its images, and all volumes with a schedule.",
    command: () => cli("backup-target run"),
    run: async () => describeQueued(await post<Coverage>(`${TARGET}/run`), "backup"),
  });
}

export function drill(): void {
  openAction({
    title: "Rehearse a restore",
    verb: "Drill",
    description:
      "This restores the state and each volume into scratch space, and runs their checks. " +
      "The services keep running.",
    command: () => cli("backup-target drill"),
    run: async () => describeQueued(await post<Coverage>(`${TARGET}/drill`, {}), "drill"),
  });
}

export function verify(): void {
  openAction({
    title: "Verify all backups",
    verb: "Verify",
    description: "This reads all data of all backups from the target.",
    command: () => cli("backup-target verify"),
    run: async () => {
      const { Jobs } = await post<Coverage>(`${TARGET}/verify`);
      if (!Jobs.length) throw new Error("There are no backups yet.");
      return `Queued ${plural(Jobs.length, "verification")}.`;
    },
  });
}

export function takeOver(): void {
  openAction({
    title: "Take the backup target over",
    verb: "Take over",
    danger: true,
    description:
      "From now on, this cluster makes the backups, sends the alerts and deploys from git. " +
      "Do not take over during a trial.",
    affects: ["The original cluster, whose backups fail if it still runs"],
    command: () => cli("backup-target takeover"),
    run: async () => {
      await post(`${TARGET}/takeover`);
    },
  });
}

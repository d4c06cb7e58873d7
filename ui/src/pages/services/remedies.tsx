// The buttons for the remedies that the manager names for a service's problem.

import { get, post } from "@/api/client";
import type { Remedy, Revision, Service, ServiceRow } from "@/api/wire";
import { openAction } from "@/components/action";
import { Button } from "@/components/Button";
import { reportFailure } from "@/components/Toasts";
import { cli } from "@/lib/command";
import { capitalize } from "@/lib/format";
import { services } from "@/live/store";
import { href, path } from "@/router/match";
import { denied } from "@/session/rights";
import { VOLUMES as BACKUPS } from "../backups/api";
import { VOLUMES as REPLICATION } from "../replication/api";
import { rollBack as rollBackStack } from "../stacks/actions";
import { restoreTrashed } from "../volumes/removal";
import { describeUpdate, rollBack, steerUpdate, update } from "./actions";
import { restarted } from "./specs";

export function runAgain(service: ServiceRow, isAwaited = false): void {
  openAction({
    title: `Run ${service.Name} ${isAwaited ? "again" : "now"}`,
    verb: "Run",
    description: `It runs as it is deployed.${isAwaited ? " If it succeeds, the services that wait for it are updated. Until then, their old version serves on." : ""}`,
    command: () => cli("service update --force", service.Name),
    request: () => describeUpdate(service, restarted),
  });
}

function skipMigration(service: ServiceRow, migration: string | undefined): void {
  openAction({
    title: `Update ${service.Name} without its migration`,
    verb: "Skip the migration",
    danger: true,
    description: `The new version starts although ${migration ?? "its migration"} has failed. If it needs that migration, its requests fail, and it may damage data. Do this only if you have migrated by hand.`,
    command: () => cli("service update --resume", service.Name),
    run: async () => {
      await update(service, (spec) => spec, { progress: "resume" });
    },
  });
}

/** A stack goes back as a whole, since its services were deployed together. */
const goBack = reportFailure(async (service: ServiceRow) => {
  const stack = denied("stack.rollback", service) ? undefined : service.Stack;
  const revisions = stack ? await get<Revision[]>(path`/stacks/v1/${stack}/revisions`) : [];
  if (stack && revisions.length > 1) return rollBackStack(stack);
  const { Spec, PreviousSpec } = await get<Service>(path`/services/${service.ID}`);
  if (!PreviousSpec) throw new Error(`${service.Name} has no previous version.`);
  rollBack(service, Spec, PreviousSpec);
});

function recover(remedy: Remedy, verb: string, description: string, send: () => Promise<unknown>) {
  openAction({
    title: `${verb}: ${remedy.Name}`,
    verb,
    danger: remedy.Kind === "start-empty",
    description,
    command: () => remedy.Command ?? "",
    run: async () => {
      await send();
    },
  });
}

type Offer = [label: string, action: string, open: () => void];

function offerVolume(remedy: Remedy): Offer | undefined {
  const { Name = "", NodeID: Node, ID = "", Source = "" } = remedy;
  const offer = (label: string, action: string, text: string, url: string, body: object): Offer => [
    label,
    action,
    () => recover(remedy, label, text, () => post(url, { Name, ...body })),
  ];
  const later = "What was written after that is lost.";
  switch (remedy.Kind) {
    case "restore-trash":
      return ["Restore from the trash", "volume.create", () => restoreTrashed({ ID, Name })];
    case "restore-backup": {
      const text = `The volume gets the content of ${Source}. ${later}`;
      return offer("Restore the backup", "backup.restore", text, `${BACKUPS}/restore`, {
        BackupID: ID,
      });
    }
    case "use-copy": {
      const text = `${capitalize(Source)} takes its place. ${later}`;
      return offer("Use the copy", "volume.restore", text, `${REPLICATION}/use-copy`, {
        Node,
        From: ID,
      });
    }
    case "start-empty": {
      const text = "The tasks start without their data. Backups and the trash stay as they are.";
      return offer("Start empty", "volume.remove", text, `${REPLICATION}/start-empty`, { Node });
    }
    default:
      return undefined;
  }
}

function offerChange(service: ServiceRow, { Kind, Name }: Remedy): Offer | undefined {
  const job = services.value.find((row) => row.Name === Name);
  const isOwn = job?.ID === service.ID;
  const offers: Partial<Record<Remedy["Kind"], [string, () => void]>> = {
    "run-again": job && [
      isOwn ? "Run again" : "Run the migration again",
      () => runAgain(job, !isOwn),
    ],
    "skip-migration": ["Skip the migration", () => skipMigration(service, Name)],
    "roll-back": ["Roll back", () => goBack(service)],
    resume: ["Resume", () => steerUpdate(service, "resume")],
    pause: ["Pause", () => steerUpdate(service, "pause")],
  };
  const found = offers[Kind];
  return found && [found[0], "service.update", found[1]];
}

export function RemedyButton({ service, remedy }: { service: ServiceRow; remedy: Remedy }) {
  if (remedy.Kind === "inspect-volume") {
    return (
      <Button small href={href`/volumes/-/${remedy.Name ?? ""}`}>
        Show {remedy.Name}
      </Button>
    );
  }
  const offer = offerChange(service, remedy) ?? offerVolume(remedy);
  if (!offer) return null;
  const [label, action, open] = offer;
  const isLastResort = remedy.Kind === "skip-migration" || remedy.Kind === "start-empty";
  return (
    <Button
      small
      kind={isLastResort ? "quiet" : undefined}
      denied={denied(action, service)}
      onClick={open}
    >
      {label}
    </Button>
  );
}

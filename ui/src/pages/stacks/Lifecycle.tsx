// The buttons that stop, start and restart all services of a stack.

import { Play, RotateCw, Square } from "lucide-preact";
import type { Application, ServiceRow } from "@/api/wire";
import { openAction } from "@/components/action";
import { Button } from "@/components/Button";
import { cli } from "@/lib/command";
import { isJob } from "@/live/status";
import { denied } from "@/session/rights";
import { LostVolumes, update } from "../services/actions";
import { restarted, started, stopped } from "../services/specs";

const ORDERS = {
  Restart: [RotateCw, restarted, "Their tasks are replaced in rolling updates."],
  Stop: [
    Square,
    stopped,
    "Their tasks stop. Settings and volumes stay, and jobs keep their schedules.",
  ],
  Start: [Play, started, "They get as many tasks as they had before they were stopped."],
} as const;

function steer(stack: string, verb: keyof typeof ORDERS, services: readonly ServiceRow[]): void {
  const [, change, description] = ORDERS[verb];
  const names = services.map(({ Name }) => Name).sort();
  openAction({
    title: `${verb} the services of ${stack}`,
    verb,
    description,
    danger: verb === "Stop",
    affects: names.map((name) => `Service ${name}`),
    preview: () => verb === "Start" && <LostVolumes of={{ stack }} />,
    command: () => cli(`service ${verb.toLowerCase()}`, names),
    run: async () => {
      for (const service of services) await update(service, change);
    },
  });
}

interface Props {
  stack: string;
  services: readonly ServiceRow[];
  application: Application | undefined;
}

/** Leaves out jobs and migrations, which a start would run again. */
export function Lifecycle({ stack, services, application }: Props) {
  const lasting = services.filter(
    (row) =>
      !isJob(row) && application?.Services.some(({ ID, RunsOnce }) => ID === row.ID && !RunsOnce),
  );
  const running = lasting.filter(
    ({ Stopped, Mode, Replicas }) => !Stopped && (Mode === "global" || Replicas),
  );
  const button = (verb: keyof typeof ORDERS, rows: readonly ServiceRow[]) =>
    rows.length > 0 && (
      <Button
        icon={ORDERS[verb][0]}
        denied={rows.map((row) => denied("service.update", row)).find(Boolean)}
        onClick={() => steer(stack, verb, rows)}
      >
        {verb}
      </Button>
    );
  return (
    <>
      {button("Restart", running)}
      {button("Stop", running)}
      {button(
        "Start",
        lasting.filter(({ Stopped }) => Stopped),
      )}
    </>
  );
}

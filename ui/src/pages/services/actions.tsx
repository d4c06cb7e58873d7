import { del, get, type Query } from "@/api/client";
import { sendUpdate, type Update } from "@/api/update";
import type { Service, ServiceRow, ServiceSpec } from "@/api/wire";
import { openAction } from "@/components/action";
import { Diff } from "@/components/Diff";
import { Notice } from "@/components/Notice";
import { cli, flag } from "@/lib/command";
import { specDiff } from "@/lib/diff";
import { shortImage } from "@/lib/format";
import { sortBy } from "@/lib/lists";
import { statesOf, useApplications } from "@/live/applications";
import { isActive, portsText } from "@/live/status";
import { nodeName, taskName, tasksOf } from "@/live/store";
import { navigate } from "@/router/location";
import { path } from "@/router/match";
import { denied } from "@/session/rights";
import { edited, envChange, restarted, scaled, started, stopped, withDefaultOrder } from "./specs";

/** Applies a change to the current spec, so that it undoes nobody else's. */
export async function describeUpdate(
  row: ServiceRow,
  change: (spec: ServiceSpec) => ServiceSpec,
  query?: Query,
): Promise<Update> {
  const { Spec, Version } = await get<Service>(path`/services/${row.ID}`);
  return {
    kind: "services",
    id: row.ID,
    query: { version: Version.Index, ...query },
    body: withDefaultOrder(change(Spec), Spec),
  };
}

export async function update(...details: Parameters<typeof describeUpdate>): Promise<void> {
  await sendUpdate(await describeUpdate(...details));
}

const unchanged = (spec: ServiceSpec) => spec;

function activeTasks(service: ServiceRow): string[] {
  return sortBy(tasksOf(service).filter(isActive), taskName).map(
    (task) => `Task ${taskName(task)}${task.NodeID ? ` on ${nodeName(task.NodeID)}` : ""}`,
  );
}

export function cannotScale(service: ServiceRow): string | undefined {
  if (service.Mode !== "replicated") return "Only a replicated service can be scaled.";
  return denied("service.update", service);
}

export function cannotRestart(service: ServiceRow): string | undefined {
  if (service.Stopped && !service.Desired) return "The service is stopped. Start it instead.";
  if (service.Mode === "replicated" && !service.Replicas) return "The service has 0 replicas.";
  return denied("service.update", service);
}

/** Says before a start that a volume is gone, since the tasks would then create an empty one. */
export function LostVolumes({ of }: { of: { service: string } | { stack: string } }) {
  const reasons = [...statesOf(useApplications(of).data).values()]
    .filter(
      ({ ID, State }) => State.Cause === "volume-missing" && ("stack" in of || ID === of.service),
    )
    .map(({ State }) => State.Reason);
  if (!reasons.length) return null;
  return (
    <Notice tone="bad" title="Restore its volume first, to keep the data">
      {reasons.join("\n")}
    </Notice>
  );
}

export function scale(service: ServiceRow): void {
  const initial = String(service.Replicas ?? 0);
  openAction({
    title: `Scale ${service.Name}`,
    verb: "Scale",
    description:
      service.Stack &&
      `The next deployment of the stack ${service.Stack} sets the number of its compose file, if that has one.`,
    preview: () => <LostVolumes of={{ service: service.ID }} />,
    fields: { replicas: { label: "Replicas", kind: "number", initial, required: true } },
    command: ({ replicas }) => cli("service scale", `${service.Name}=${replicas}`),
    request: ({ replicas }) => describeUpdate(service, (spec) => scaled(spec, Number(replicas))),
  });
}

export function restart(service: ServiceRow): void {
  openAction({
    title: `Restart ${service.Name}`,
    verb: "Restart",
    description: "All tasks are replaced in a rolling update.",
    affects: activeTasks(service),
    command: () => cli("service restart", service.Name),
    request: () => describeUpdate(service, restarted),
  });
}

export function stop(service: ServiceRow): void {
  openAction({
    title: `Stop ${service.Name}`,
    verb: "Stop",
    danger: true,
    description: "All tasks stop. The service keeps its settings until you start it again.",
    affects: activeTasks(service),
    command: () => cli("service stop", service.Name),
    request: () => describeUpdate(service, stopped),
  });
}

export function start(service: ServiceRow): void {
  openAction({
    title: `Start ${service.Name}`,
    verb: "Start",
    preview: () => <LostVolumes of={{ service: service.ID }} />,
    description: "The service gets as many tasks as it had before it was stopped.",
    command: () => cli("service start", service.Name),
    request: () => describeUpdate(service, started),
  });
}

export function edit(service: ServiceRow, spec: ServiceSpec): void {
  const { Image, Env = [] } = spec.TaskTemplate.ContainerSpec;
  // A value with a line break does not fit this form, and is left as it is.
  const editable = Env.filter((variable) => !/[\r\n]/.test(variable));
  const imageOf = (text: string) => (text.trim() === shortImage(Image) ? undefined : text.trim());
  const envOf = (text: string) =>
    envChange(
      editable,
      text.split("\n").filter((line) => line.trim()),
    );
  openAction({
    title: `Update ${service.Name}`,
    verb: "Update",
    description: service.Stack
      ? `The tasks are replaced in a rolling update. The next deployment of the stack ${service.Stack} undoes this.`
      : "The tasks are replaced in a rolling update.",
    fields: {
      image: { label: "Image", initial: shortImage(Image), required: true },
      env: {
        label: "Environment",
        kind: "lines",
        initial: editable.join("\n"),
        hint: "One NAME=value on each line.",
      },
    },
    command: ({ image, env }) =>
      cli(
        "service update",
        imageOf(image) !== undefined && ["--no-resolve-image", "--image", image.trim()],
        flag("env-add", envOf(env).add),
        flag("env-rm", envOf(env).remove),
        service.Name,
      ),
    request: ({ image, env }) =>
      describeUpdate(service, (current) => edited(current, imageOf(image), envOf(env))),
  });
}

/** Returns to the previous spec, or to the task template of a version in the history. */
export function rollBack(service: ServiceRow, from: object, to: object, version?: number): void {
  const changes = specDiff(from, to);
  openAction({
    title: `Roll back ${service.Name}`,
    verb: "Roll back",
    wide: true,
    description: version
      ? `The service gets the task template of version ${version}. Replicas and labels stay.`
      : "The service returns to its previous spec.",
    preview: () => changes.length > 0 && <Diff lines={changes} />,
    command: () => cli("service rollback", flag("to", version?.toString()), service.Name),
    request: () => describeUpdate(service, unchanged, { rollback: version ?? "previous" }),
  });
}

const ORDERS = {
  pause: ["Pause", "No further tasks are replaced until you resume it."],
  resume: ["Resume", "The remaining tasks get the new version, even if it has failed so far."],
} as const;

export function steerUpdate(service: ServiceRow, order: keyof typeof ORDERS): void {
  const [verb, description] = ORDERS[order];
  openAction({
    title: `${verb} the update of ${service.Name}`,
    verb,
    description,
    command: () => cli("service update", `--${order}`, service.Name),
    run: async () => {
      await update(service, unchanged, { progress: order });
    },
  });
}

export function remove(service: ServiceRow): void {
  const ports = service.Ports?.length ? [`Published ports ${portsText(service.Ports)}`] : [];
  openAction({
    title: `Remove ${service.Name}`,
    verb: "Remove",
    danger: true,
    description: "The service is removed with its containers and history. Its volumes stay.",
    affects: [`Service ${service.Name}`, ...ports, ...activeTasks(service)],
    command: () => cli("service rm", service.Name),
    run: async () => {
      await del(path`/services/${service.ID}`);
      navigate("/ui/services");
    },
  });
}

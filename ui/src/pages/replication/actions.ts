import { post } from "@/api/client";
import type { Operation, ReplicatedVolume, Snapshot } from "@/api/wire";
import { openAction } from "@/components/action";
import type { FieldSpec } from "@/components/Field";
import { filledIn } from "@/components/initial";
import { reportFailure } from "@/components/Toasts";
import { cli, flag } from "@/lib/command";
import { changedValues } from "@/lib/edits";
import { capitalize } from "@/lib/format";
import { removeVolume, TRASH_NOTE } from "@/pages/volumes/removal";
import { navigate } from "@/router/location";
import { href } from "@/router/match";
import { leaveTo, nodeReference } from "../common";
import { nodeField } from "../local";
import { checkNameIsFree } from "../volumes/volume";
import { DRIVER, VOLUMES } from "./api";

/** By the name of the driver's option. */
const OPTIONS = {
  size: { label: "Size", placeholder: "20G", hint: "It can grow later.", required: true },
  copies: { label: "Copies", kind: "number", placeholder: "2", hint: "The owner's counts." },
  interval: { label: "Copy every", placeholder: "5s" },
  "max-loss": {
    label: "Accepted loss",
    placeholder: "none",
    hint: "With a duration such as 30s, a standby is promoted automatically if no more writes can be lost. Otherwise a person promotes it.",
  },
} satisfies Record<string, FieldSpec>;

function formatOptions(options: Partial<Record<string, string>>): string[] {
  return flag(
    "opt",
    Object.entries(options).map(([name, value]) => `${name}=${value}`),
  );
}

const dropEmpty = (options: Record<string, string>) =>
  Object.fromEntries(Object.entries(options).filter(([, value]) => value.trim()));

export function create(collection: FieldSpec): void {
  openAction({
    title: "Create a replicated volume",
    verb: "Create",
    description:
      "Other nodes keep copies of it. They are asynchronous, so a node that dies loses its last writes.",
    fields: { name: { label: "Name", required: true }, ...OPTIONS, collection },
    command: ({ name, collection, ...options }) =>
      cli(
        "volume create",
        flag("driver", DRIVER),
        formatOptions(dropEmpty(options)),
        flag("collection", collection),
        name || "NAME",
      ),
    run: async ({ name, collection, ...options }) => {
      await checkNameIsFree(name);
      const body = { Name: name, Driver: DRIVER, DriverOpts: dropEmpty(options) };
      await post("/volumes/create", body, { query: { collection } });
      navigate(href`/volumes/-/${name}`);
    },
  });
}

export function update({ Name, Options }: ReplicatedVolume): void {
  const before = { size: "", copies: "", interval: "", "max-loss": "", ...Options };
  openAction({
    title: `Options of ${Name}`,
    verb: "Save",
    fields: filledIn(OPTIONS, before),
    command: (values) => cli("volume update", formatOptions(changedValues(before, values)), Name),
    run: async (values) => {
      await post(`${VOLUMES}/update`, { Name, Options: changedValues(before, values) });
    },
  });
}

export function migrate({ Name, Copies }: ReplicatedVolume): void {
  const roleOf = (id: string) => Copies.find(({ NodeID }) => NodeID === id)?.Role;
  const standbys = Copies.filter(({ Role }) => Role === "standby");
  const options = [
    ...standbys.map(({ NodeID, Node }) => [NodeID, `${Node} (has a copy)`] as const),
    ...(nodeField().options ?? []).filter(([id]) => !roleOf(id)),
  ];
  openAction({
    title: `Migrate ${Name}`,
    verb: "Migrate",
    description: "Its task stops, and starts on the other node. No write is lost.",
    fields: { node: { label: "To node", options, required: true } },
    command: ({ node }) => cli("volume migrate", Name, node ? nodeReference(node) : "NODE"),
    run: async ({ node }) => {
      await post(`${VOLUMES}/migrate`, { Name, Node: node });
    },
  });
}

/** Shows how much can be lost. The manager refuses if that has grown by the time of the request. */
export const promote = reportFailure(async ({ Name, Owner }: ReplicatedVolume) => {
  const plan = await post<Operation>(`${VOLUMES}/promote`, { Name, DryRun: true });
  openAction({
    title: `Promote a copy of ${Name}`,
    verb: "Promote",
    danger: true,
    description: `${capitalize(plan.Message)} of writes. If ${Owner} returns, it keeps them as a snapshot.`,
    affects: plan.Volumes.map((name) => `Volume ${name}, and its task`),
    command: () => cli("volume promote", flag("max-loss", `${plan.LossSeconds}s`), Name),
    run: async () => {
      await post(`${VOLUMES}/promote`, { Name, MaxLossSeconds: plan.LossSeconds });
    },
  });
});

export function remove({ Name, Copies, Snapshots }: ReplicatedVolume): void {
  openAction({
    title: `Remove ${Name}`,
    verb: "Remove",
    danger: true,
    description: `${TRASH_NOTE} A volume cannot be removed while a service mounts it.`,
    affects: [
      ...Copies.map(({ Node }) => `The copy on ${Node}, with all its files`),
      ...Snapshots.map((snapshot) => `Snapshot ${snapshot.Name}`),
    ],
    command: () => cli("volume rm", Name),
    run: async () => {
      const message = await removeVolume(Name);
      leaveTo("/volumes");
      return message;
    },
  });
}

export function takeSnapshot({ Name }: ReplicatedVolume): void {
  openAction({
    title: `Take a snapshot of ${Name}`,
    verb: "Take snapshot",
    fields: { name: { label: "Name", placeholder: "The date and the time" } },
    command: ({ name }) => cli("volume snapshot create", Name, name || undefined),
    run: async ({ name }) =>
      `Took the snapshot ${await post<string>(`${VOLUMES}/snapshot`, { Name, Snapshot: name })}.`,
  });
}

export function restoreSnapshot({ Name }: ReplicatedVolume, snapshot: Snapshot): void {
  openAction({
    title: `Restore ${snapshot.Name}`,
    verb: "Restore",
    danger: true,
    description: `The volume gets its content from ${new Date(snapshot.CreatedAt).toLocaleString()}. Its present content is kept as a snapshot.`,
    affects: [`Volume ${Name}, and its task, which is restarted`],
    command: () => cli("volume snapshot restore", Name, snapshot.Name),
    run: async () => {
      await post(`${VOLUMES}/restore`, { Name, Snapshot: snapshot.Name });
    },
  });
}

export function removeSnapshot({ Name }: ReplicatedVolume, snapshot: Snapshot): void {
  openAction({
    title: `Remove ${snapshot.Name}`,
    verb: "Remove",
    danger: true,
    affects: [`Snapshot ${snapshot.Name} of ${Name}, on all nodes`],
    command: () => cli("volume snapshot rm", Name, snapshot.Name),
    run: async () => {
      await post(`${VOLUMES}/remove-snapshot`, { Name, Snapshot: snapshot.Name });
    },
  });
}

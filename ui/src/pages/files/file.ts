// Secrets and configs, which differ only in that nobody can read a secret.

import { del, get, post } from "@/api/client";
import type { ServiceSpec, StoredFile } from "@/api/wire";
import { openAction } from "@/components/action";
import type { FieldSpec } from "@/components/Field";
import { reportFailure } from "@/components/Toasts";
import { decodeText, encodeText } from "@/lib/base64";
import { cli, flag } from "@/lib/command";
import { capitalize } from "@/lib/format";
import { lines, parsePairs } from "@/lib/pairs";
import { path } from "@/router/match";
import { LABELS_FIELD, leaveTo, servicesUsing } from "../common";

export type FileKind = "secret" | "config";

export const usesFile =
  ({ ID }: StoredFile) =>
  ({ TaskTemplate: { ContainerSpec } }: ServiceSpec) =>
    ContainerSpec.Secrets?.some(({ SecretID }) => SecretID === ID) ||
    ContainerSpec.Configs?.some(({ ConfigID }) => ConfigID === ID);

function contentField(kind: FileKind, initial = ""): FieldSpec {
  const hint = kind === "secret" ? "Nobody can read it here again." : undefined;
  return { label: "Content", kind: "lines", required: true, initial, hint };
}

export function create(kind: FileKind, collection: FieldSpec): void {
  openAction({
    title: `Create a ${kind}`,
    verb: "Create",
    fields: {
      name: { label: "Name", required: true },
      content: contentField(kind),
      labels: LABELS_FIELD,
      collection,
    },
    command: ({ name, labels, collection }) =>
      cli(
        `${kind} create`,
        flag("label", lines(labels)),
        flag("collection", collection),
        name || "NAME",
        "FILE",
      ),
    run: async ({ name, content, labels, collection }) => {
      const spec = { Name: name, Data: encodeText(content), Labels: parsePairs(labels) };
      await post(`/${kind}s/create`, spec, { query: { collection } });
      return `Created ${name}.`;
    },
  });
}

export const update = reportFailure(async (kind: FileKind, { ID }: StoredFile) => {
  const file = await get<StoredFile>(path`/${kind}s/${ID}`);
  const { Name, Data = "" } = file.Spec;
  openAction({
    title: `Update ${Name}`,
    verb: "Update",
    wide: kind === "config",
    description: "The services that use it get the new version.",
    fields: { content: contentField(kind, decodeText(Data)) },
    affects: await servicesUsing(usesFile(file)),
    command: () => cli(`${kind} update`, Name, "FILE"),
    run: async ({ content }) => {
      const spec = { ...file.Spec, Data: encodeText(content) };
      await post(path`/${kind}s/${ID}/update`, spec, { query: { version: file.Version.Index } });
      return `Updated ${Name}.`;
    },
  });
});

export const remove = reportFailure(async (kind: FileKind, file: StoredFile) => {
  const { Name } = file.Spec;
  openAction({
    title: `Remove ${Name}`,
    verb: "Remove",
    danger: true,
    description: `A ${kind} cannot be removed while a service uses it.`,
    affects: [
      `${capitalize(kind)} ${Name}, with all its versions`,
      ...(await servicesUsing(usesFile(file))),
    ],
    command: () => cli(`${kind} rm`, Name),
    run: async () => {
      await del(path`/${kind}s/${file.ID}`);
      leaveTo(`/${kind}s`);
      return `Removed ${Name}.`;
    },
  });
});

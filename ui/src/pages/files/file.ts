// Secrets and configs, which differ only in that nobody can read a secret.

import { del, get, post } from "@/api/client";
import type { StoredFile } from "@/api/wire";
import { openAction } from "@/components/action";
import type { FieldSpec } from "@/components/Field";
import { reportFailure } from "@/components/Toasts";
import { cli, flag } from "@/lib/command";
import { capitalize } from "@/lib/format";
import { lines, parsePairs } from "@/lib/pairs";
import { path } from "@/router/match";
import { LABELS_FIELD, leaveTo } from "../common";
import { previewUsers } from "../uses";
import { contentFields, readContent } from "./content";

export type FileKind = "secret" | "config";

const HINTS = { secret: "Nobody can read it here again.", config: undefined };

export function create(kind: FileKind, collection: FieldSpec): void {
  openAction<string>({
    title: `Create a ${kind}`,
    verb: "Create",
    fields: {
      name: { label: "Name", required: true },
      ...contentFields("", HINTS[kind]),
      labels: LABELS_FIELD,
      collection,
    },
    command: ({ name, labels = "", collection }) =>
      cli(
        `${kind} create`,
        flag("label", lines(labels)),
        flag("collection", collection),
        name || "NAME",
        "FILE",
      ),
    run: async ({ name, labels = "", collection, ...values }) => {
      const spec = { Name: name, Data: readContent(values), Labels: parsePairs(labels) };
      await post(`/${kind}s/create`, spec, { query: { collection } });
    },
  });
}

export const update = reportFailure(async (kind: FileKind, shown: StoredFile) => {
  const file = await get<StoredFile>(path`/${kind}s/${shown.ID}`);
  const { Name, Data } = file.Spec;
  openAction<string>({
    title: `Update ${Name}`,
    verb: "Update",
    wide: kind === "config",
    description: "The services that use it get the new version.",
    fields: contentFields(Data, HINTS[kind]),
    preview: previewUsers(kind, file.ID),
    command: () => cli(`${kind} update`, Name, "FILE"),
    run: async (values) => {
      const spec = { ...file.Spec, Data: readContent(values, Data) };
      const query = { version: file.Version.Index };
      await post(path`/${kind}s/${file.ID}/update`, spec, { query });
    },
  });
});

export function rollBack(kind: FileKind, file: StoredFile): void {
  const { Name } = file.Spec;
  openAction({
    title: `Roll back ${Name}`,
    verb: "Roll back",
    description: "The services that use it get the content before the present one.",
    preview: previewUsers(kind, file.ID),
    command: () => cli(`${kind} rollback`, Name),
    run: async () => {
      await post(path`/${kind}s/${file.ID}/update`, {}, { query: { rollback: "previous" } });
    },
  });
}

export function remove(kind: FileKind, file: StoredFile): void {
  const { Name } = file.Spec;
  openAction({
    title: `Remove ${Name}`,
    verb: "Remove",
    danger: true,
    affects: [`${capitalize(kind)} ${Name}, with all its versions`],
    preview: previewUsers(kind, file.ID),
    command: () => cli(`${kind} rm`, Name),
    run: async () => {
      await del(path`/${kind}s/${file.ID}`);
      leaveTo(`/${kind}s`);
    },
  });
}

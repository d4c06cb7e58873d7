import { del, post } from "@/api/client";
import type { Collection } from "@/api/wire";
import { openAction } from "@/components/action";
import type { FieldSpec } from "@/components/Field";
import { filledIn } from "@/components/initial";
import { reportFailure } from "@/components/Toasts";
import { cli, flag } from "@/lib/command";
import { changedValues, setting } from "@/lib/edits";
import { path } from "@/router/match";
import { denied } from "@/session/rights";
import { loadAccount } from "@/session/session";
import { leaveTo } from "../../common";
import { ACCESS, readGrants } from "../data";
import { DESCRIPTION_FIELD } from "../parts";
import { BUILT_IN_COLLECTIONS, describeGrant, parentOf } from "../rules";
import { LIMITS, quotaChange, quotaFlags, quotaValues } from "./quota";

const FIELDS: Record<string, FieldSpec> = {
  description: DESCRIPTION_FIELD,
  ...Object.fromEntries(
    LIMITS.map(({ flag, label, example }) => [
      flag,
      { label: `Quota: ${label}`, placeholder: `No limit; for example ${example}` },
    ]),
  ),
};

export function editDenied({ Path }: Collection): string | undefined {
  return denied("collection.update", { Collection: parentOf(Path) });
}

export function removeDenied({ Path }: Collection): string | undefined {
  if (BUILT_IN_COLLECTIONS.includes(Path)) return "A built-in collection cannot be removed.";
  return denied("collection.remove", { Collection: parentOf(Path) });
}

export function create(): void {
  const limits = (values: Record<string, string>) => changedValues(quotaValues({}), values);
  openAction<string>({
    title: "Create a collection",
    verb: "Create",
    fields: {
      path: {
        label: "Path",
        required: true,
        placeholder: "/Shared/shop",
        hint: "Its parent must exist.",
      },
      ...FIELDS,
    },
    command: (values) =>
      cli(
        "collection create",
        flag("description", values.description),
        quotaFlags(limits(values)),
        values.path || "PATH",
      ),
    run: async (values) => {
      const body = {
        Path: values.path,
        Description: values.description,
        Quota: quotaChange(limits(values)),
      };
      await post(`${ACCESS}/collections`, body);
    },
  });
}

export function edit({ Path, Description, Quota }: Collection): void {
  const before: Record<string, string> = { description: Description, ...quotaValues(Quota) };
  openAction({
    title: `Edit ${Path}`,
    verb: "Save",
    description: "With a quota for CPUs or memory, each task needs such a limit.",
    fields: filledIn(FIELDS, before),
    command: (values) => {
      const changed = changedValues(before, values);
      return cli(
        "collection update",
        setting("description", changed.description),
        quotaFlags(changed),
        Path,
      );
    },
    run: async (values) => {
      const changed = changedValues(before, values);
      await post(ACCESS + path`/collections/${Path}/update`, {
        Description: changed.description,
        Quota: quotaChange(changed),
      });
    },
  });
}

export function makeDefault({ Path }: Collection): void {
  openAction({
    title: `Make ${Path} your default`,
    verb: "Make default",
    description: "Your new objects go there unless you name a collection, with every client.",
    command: () => cli("collection use", Path),
    run: async () => {
      await post(`${ACCESS}/self/update`, { DefaultCollection: Path });
      await loadAccount();
    },
  });
}

export const remove = reportFailure(async ({ Path }: Collection) => {
  const grants = (await readGrants()).filter((grant) => grant.Collection === Path);
  openAction({
    title: `Remove ${Path}`,
    verb: "Remove",
    danger: true,
    description:
      "It must be empty. Remove its volumes, containers and images on the nodes first, or a later collection with this path gets them.",
    affects: [`The collection ${Path}`, ...grants.map(describeGrant)],
    command: () => cli("collection rm", Path),
    run: async () => {
      await del(ACCESS + path`/collections/${Path}`);
      leaveTo("/collections");
    },
  });
});

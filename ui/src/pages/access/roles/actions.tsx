import { signal } from "@preact/signals";
import { del, get, post } from "@/api/client";
import type { Role } from "@/api/wire";
import { openAction } from "@/components/action";
import { reportFailure } from "@/components/Toasts";
import { cli, flag } from "@/lib/command";
import { changedValues, listChange, setting } from "@/lib/edits";
import { path } from "@/router/match";
import { adminOnly } from "@/session/rights";
import { leaveTo } from "../../common";
import { ACCESS, readGrants } from "../data";
import { DESCRIPTION_FIELD } from "../parts";
import { describeGrant } from "../rules";
import { ActionPicker } from "./ActionPicker";

export function changeDenied(role: Role): string | undefined {
  return role.IsBuiltIn ? "A built-in role cannot be changed." : adminOnly();
}

async function picker(initial: readonly string[]) {
  const [all, roles] = await Promise.all([
    get<string[]>(`${ACCESS}/actions`),
    get<Role[]>(`${ACCESS}/roles`),
  ]);
  const chosen = signal(initial);
  return { chosen, preview: () => <ActionPicker all={all} chosen={chosen} templates={roles} /> };
}

async function usesOf(role: Role): Promise<string[]> {
  return (await readGrants()).filter(({ Role }) => Role === role.Name).map(describeGrant);
}

export const create = reportFailure(async () => {
  const { chosen, preview } = await picker([]);
  openAction({
    title: "Create a role",
    verb: "Create",
    wide: true,
    fields: { name: { label: "Name", required: true }, description: DESCRIPTION_FIELD },
    preview,
    command: ({ name, description }) =>
      cli(
        "role create",
        flag("description", description),
        flag("action", chosen.value.join(",")),
        name || "NAME",
      ),
    run: async ({ name, description }) => {
      await post(`${ACCESS}/roles`, {
        Name: name,
        Description: description,
        Actions: chosen.value,
      });
    },
  });
});

export const edit = reportFailure(async (role: Role) => {
  const { chosen, preview } = await picker(role.Actions);
  const change = (values: { description: string }) => ({
    ...changedValues({ description: role.Description }, values),
    ...listChange(role.Actions, chosen.value),
  });
  openAction({
    title: `Edit ${role.Name}`,
    verb: "Save",
    wide: true,
    fields: { description: { ...DESCRIPTION_FIELD, initial: role.Description } },
    affects: await usesOf(role),
    preview,
    command: (values) => {
      const { description, added, removed } = change(values);
      const actions = [flag("action-add", added.join(",")), flag("action-rm", removed.join(","))];
      return cli("role update", setting("description", description), actions, role.Name);
    },
    run: async (values) => {
      const { description, added, removed } = change(values);
      const body = { Description: description, Actions: added, RemoveActions: removed };
      await post(ACCESS + path`/roles/${role.ID}/update`, body);
    },
  });
});

export const remove = reportFailure(async (role: Role) => {
  openAction({
    title: `Remove ${role.Name}`,
    verb: "Remove",
    danger: true,
    description: "A role cannot be removed while a grant has it.",
    affects: [`The role ${role.Name}`, ...(await usesOf(role))],
    command: () => cli("role rm", role.Name),
    run: async () => {
      await del(ACCESS + path`/roles/${role.ID}`);
      leaveTo("/roles");
    },
  });
});

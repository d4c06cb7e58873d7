import { del, get, post } from "@/api/client";
import type { Channel } from "@/api/wire";
import { openAction } from "@/components/action";
import type { FieldSpec } from "@/components/Field";
import { filledIn } from "@/components/initial";
import { reportFailure } from "@/components/Toasts";
import { cli, flag } from "@/lib/command";
import { changedValues, checked, ifGiven, setting, toggle } from "@/lib/edits";
import { path } from "@/router/match";
import { account as me } from "@/session/session";
import { CHANNELS } from "../../alerts/api";
import { leaveTo } from "../../common";
import { ACCESS, type AccountRow, readGrants } from "../data";
import { DESCRIPTION_FIELD } from "../parts";
import { describeGrant } from "../rules";

const NAME_FIELD: FieldSpec = { label: "Name", required: true };
const PASSWORD_FIELD: FieldSpec = {
  label: "Password",
  kind: "password",
  autocomplete: "new-password",
};
const ADMIN_FIELD: FieldSpec = {
  label: "Administrator",
  kind: "checkbox",
  hint: "May do everything, and is root on every node.",
};

const nounOf = ({ isService }: AccountRow) => (isService ? "service-account" : "user");
const addressOf = (account: AccountRow) => ACCESS + path`/${nounOf(account)}s/${account.ID}`;
const ownAccess = ({ ID }: AccountRow) => (ID === me.value?.ID ? ["Your own access"] : []);

export function createUser(): void {
  openAction({
    title: "Create a user",
    verb: "Create",
    description: "A new user can deploy into their private collection. Grants give them more.",
    fields: {
      name: NAME_FIELD,
      password: { ...PASSWORD_FIELD, hint: "Without one, the user needs a token or a bundle." },
      description: DESCRIPTION_FIELD,
      admin: ADMIN_FIELD,
    },
    command: ({ name, password, description, admin }) =>
      cli(
        "user create",
        Boolean(admin) && "--admin",
        flag("description", description),
        Boolean(password) && "--password-stdin",
        name || "NAME",
      ),
    run: async ({ name, password, description, admin }) => {
      await post(`${ACCESS}/users`, {
        Name: name,
        Password: password || undefined,
        Description: description,
        IsAdmin: Boolean(admin),
      });
    },
  });
}

export function createServiceAccount(): void {
  openAction({
    title: "Create a service account",
    verb: "Create",
    description: "An account for tasks and CI jobs. It has no rights until it gets a grant.",
    fields: { name: NAME_FIELD, description: DESCRIPTION_FIELD },
    command: ({ name, description }) =>
      cli("service-account create", flag("description", description), name || "NAME"),
    run: async ({ name, description }) => {
      await post(`${ACCESS}/service-accounts`, { Name: name, Description: description });
    },
  });
}

export function edit(account: AccountRow, collections: readonly string[]): void {
  const before: Record<string, string> = {
    description: account.Description,
    collection: account.DefaultCollection,
    admin: checked(account.IsAdmin),
  };
  const fields: Record<string, FieldSpec> = {
    description: DESCRIPTION_FIELD,
    collection: {
      label: "Default collection",
      suggestions: collections,
      hint: "For new objects that name no collection.",
    },
    ...(!account.isService && { admin: ADMIN_FIELD }),
  };
  openAction({
    title: `Edit ${account.Name}`,
    verb: "Save",
    fields: filledIn(fields, before),
    command: (values) => {
      const { description, collection, admin } = changedValues(before, values);
      return cli(
        `${nounOf(account)} update`,
        setting("description", description),
        setting("default-collection", collection),
        toggle("admin", admin),
        account.Name,
      );
    },
    run: async (values) => {
      const { description, collection, admin } = changedValues(before, values);
      await post(`${addressOf(account)}/update`, {
        Description: description,
        DefaultCollection: collection,
        IsAdmin: ifGiven(admin, Boolean),
      });
    },
  });
}

export function setPassword(account: AccountRow): void {
  openAction({
    title: `Set the password of ${account.Name}`,
    verb: "Set password",
    fields: { password: { ...PASSWORD_FIELD, required: true } },
    affects: [`All sessions, tokens and certificates of ${account.Name}, which end`],
    command: () => cli("user update", "--password-stdin", account.Name),
    run: async ({ password }) => {
      await post(`${addressOf(account)}/update`, { Password: password });
    },
  });
}

export function resetTotp({ ID, Name }: AccountRow): void {
  openAction({
    title: `Reset the second factor of ${Name}`,
    verb: "Reset",
    danger: true,
    affects: [`The TOTP key of ${Name}, who then signs in with the password alone`],
    command: () => cli("totp reset", Name),
    run: async () => {
      await del(path`/signin/v1/totp/${ID}`);
    },
  });
}

export function toggleDisabled(account: AccountRow): void {
  const { Name, IsDisabled } = account;
  const verb = IsDisabled ? "Enable" : "Disable";
  openAction({
    title: `${verb} ${Name}`,
    verb,
    danger: !IsDisabled,
    description:
      "All requests of a disabled account are rejected, and its channels get no alerts. Its workloads keep running.",
    affects: IsDisabled
      ? undefined
      : [...ownAccess(account), `The sessions, tokens and certificates of ${Name}`],
    command: () => cli(`${nounOf(account)} update`, toggle("disabled", checked(!IsDisabled)), Name),
    run: async () => {
      await post(`${addressOf(account)}/update`, { IsDisabled: !IsDisabled });
    },
  });
}

export const remove = reportFailure(async (account: AccountRow) => {
  const { Name, Groups } = account;
  const grants = (await readGrants()).filter(({ Subject }) => Subject === Name);
  const channels = (await get<Channel[]>(CHANNELS)).filter(({ Author }) => Author === Name);
  const names = channels.map((channel) => channel.Name).join(", ");
  const left = names && ` The channels that it has added get no more alerts: ${names}.`;
  openAction({
    title: `Remove ${Name}`,
    verb: "Remove",
    danger: true,
    description: `The workloads of a removed account keep running.${left}`,
    affects: [
      ...ownAccess(account),
      `The account ${Name}, with its sessions, tokens and certificates`,
      ...Groups.map((group) => `The membership in ${group}`),
      ...grants.map(describeGrant),
    ],
    command: () => cli(`${nounOf(account)} rm`, Name),
    run: async () => {
      await del(addressOf(account));
      leaveTo("/users");
    },
  });
});

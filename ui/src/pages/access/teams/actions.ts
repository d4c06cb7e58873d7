import { del, post } from "@/api/client";
import type { Group } from "@/api/wire";
import { openAction } from "@/components/action";
import type { FieldSpec } from "@/components/Field";
import { filledIn } from "@/components/initial";
import { reportFailure } from "@/components/Toasts";
import { cli, flag } from "@/lib/command";
import { changedValues, listChange, setting } from "@/lib/edits";
import { lines } from "@/lib/pairs";
import { path } from "@/router/match";
import { leaveTo } from "../../common";
import { ACCESS, readGrants } from "../data";
import { DESCRIPTION_FIELD } from "../parts";
import { describeGrant, isTeam } from "../rules";

const EXTERNAL_FIELD: FieldSpec = {
  label: "Groups of identity providers",
  kind: "lines",
  hint: "One PROVIDER:GROUP on each line. Their users are members too.",
};

const nounOf = ({ Name }: Group) => (isTeam(Name) ? "team" : "org");
const addressOf = (group: Group) => ACCESS + path`/${nounOf(group)}s/${group.ID}`;

export function create(noun: "org" | "team", organizations: readonly string[] = []): void {
  const name: FieldSpec = { label: "Name", required: true };
  const teamName = {
    ...name,
    hint: "ORGANIZATION/TEAM",
    suggestions: organizations.map((org) => `${org}/`),
  };
  openAction({
    title: noun === "team" ? "Create a team" : "Create an organization",
    verb: "Create",
    fields: {
      name: noun === "team" ? teamName : name,
      description: DESCRIPTION_FIELD,
      members: {
        label: "Members",
        kind: "lines",
        hint: "One user or service account on each line.",
      },
    },
    command: ({ name, description, members }) =>
      [
        cli(`${noun} create`, flag("description", description), name || "NAME"),
        ...(lines(members).length ? [cli(`${noun} add`, name || "NAME", lines(members))] : []),
      ].join(" && "),
    run: async ({ name, description, members }) => {
      const body = { Name: name, Description: description, AddMembers: lines(members) };
      await post(`${ACCESS}/${noun}s`, body);
    },
  });
}

export function edit(group: Group): void {
  const before = { description: group.Description, external: group.ExternalGroups.join("\n") };
  const change = (values: typeof before) => ({
    description: changedValues(before, values).description,
    ...listChange(group.ExternalGroups, lines(values.external)),
  });
  openAction({
    title: `Edit ${group.Name}`,
    verb: "Save",
    fields: filledIn({ description: DESCRIPTION_FIELD, external: EXTERNAL_FIELD }, before),
    command: (values) => {
      const { description, added, removed } = change(values);
      const flags = [
        setting("description", description),
        flag("group-add", added),
        flag("group-rm", removed),
      ];
      return cli(`${nounOf(group)} update`, flags, group.Name);
    },
    run: async (values) => {
      const { description, added, removed } = change(values);
      await post(`${addressOf(group)}/update`, {
        Description: description,
        AddExternalGroups: added,
        RemoveExternalGroups: removed,
      });
    },
  });
}

export function addMember(group: Group, accounts: readonly string[]): void {
  const suggestions = listChange(group.Members, accounts).added;
  openAction({
    title: `Add a member to ${group.Name}`,
    verb: "Add",
    fields: { name: { label: "User", required: true, suggestions } },
    command: ({ name }) => cli(`${nounOf(group)} add`, group.Name, name || "USER"),
    run: async ({ name }) => {
      await post(`${addressOf(group)}/update`, { AddMembers: [name] });
    },
  });
}

export const removeMember = reportFailure(async (group: Group, name: string, all: Group[]) => {
  const left = all
    .filter(
      ({ Name, Members }) => `${Name}/`.startsWith(`${group.Name}/`) && Members.includes(name),
    )
    .map(({ Name }) => Name);
  const grants = (await readGrants()).filter(({ Subject }) => left.includes(Subject));
  openAction({
    title: `Remove ${name} from ${group.Name}`,
    verb: "Remove",
    danger: true,
    affects: [
      ...left.map((other) => `The membership of ${name} in ${other}`),
      ...grants.map((grant) => `${describeGrant(grant)}, which ${name} loses`),
    ],
    command: () => cli(`${nounOf(group)} remove`, group.Name, name),
    run: async () => {
      await post(`${addressOf(group)}/update`, { RemoveMembers: [name] });
    },
  });
});

export const remove = reportFailure(async (group: Group) => {
  const { Name, Members } = group;
  const grants = (await readGrants()).filter(({ Subject }) => Subject === Name);
  openAction({
    title: `Remove ${Name}`,
    verb: "Remove",
    danger: true,
    description: isTeam(Name) ? undefined : "An organization cannot be removed while it has teams.",
    affects: [
      `The ${isTeam(Name) ? "team" : "organization"} ${Name}`,
      ...grants.map(describeGrant),
      ...Members.map((member) => `The membership of ${member}`),
    ],
    command: () => cli(`${nounOf(group)} rm`, Name),
    run: async () => {
      await del(addressOf(group));
      leaveTo("/teams");
    },
  });
});

import { del, get, post } from "@/api/client";
import type { Account, Decision, Grant, Group, Role } from "@/api/wire";
import { openAction } from "@/components/action";
import { Notice } from "@/components/Notice";
import { reportFailure } from "@/components/Toasts";
import { cli, flag } from "@/lib/command";
import { path } from "@/router/match";
import { adminOnly } from "@/session/rights";
import { account } from "@/session/session";
import { ACCESS, collectionsWith } from "../data";
import { describeGrant } from "../rules";
import { HostAccessWarning } from "./HostAccessWarning";

export interface Preset {
  subject?: string;
  role?: string;
  collection?: string;
}

async function namesIn(...lists: string[]): Promise<string[]> {
  const rows = await Promise.all(
    lists.map((list) => get<(Account | Group)[]>(`${ACCESS}/${list}`)),
  );
  return rows.flat().map(({ Name }) => Name);
}

export const create = reportFailure(async (preset: Preset) => {
  const [subjects, roles, collections] = await Promise.all([
    namesIn("teams", "orgs", "users", "service-accounts"),
    get<Role[]>(`${ACCESS}/roles`),
    collectionsWith("grant.create"),
  ]);
  openAction({
    title: "Create a grant",
    verb: "Create",
    fields: {
      subject: {
        label: "Subject",
        required: true,
        initial: preset.subject,
        suggestions: subjects,
        hint: "A user, a service account, an organization, or ORGANIZATION/TEAM.",
      },
      role: { label: "Role", initial: preset.role, options: roles.map(({ Name }) => [Name, Name]) },
      collection: {
        label: "Collection",
        required: true,
        initial: preset.collection,
        suggestions: collections,
        hint: "The grant also holds for all collections below it.",
      },
    },
    preview: ({ role }) => <HostAccessWarning role={roles.find(({ Name }) => Name === role)} />,
    command: ({ subject, role, collection }) =>
      cli(
        "grant create",
        flag("subject", subject || "SUBJECT"),
        flag("role", role),
        flag("collection", collection || "PATH"),
      ),
    run: async ({ subject, role, collection }) => {
      await post(`${ACCESS}/grants`, { Subject: subject, Role: role, Collection: collection });
    },
  });
});

async function membersOf({ Subject, SubjectKind }: Grant): Promise<string[]> {
  const list = ({ team: "teams", organization: "orgs" } as Record<string, string>)[SubjectKind];
  if (!list || adminOnly()) return [];
  return (await get<Group>(ACCESS + path`/${list}/${Subject}`)).Members;
}

export const remove = reportFailure(async (grant: Grant) => {
  openAction({
    title: "Remove a grant",
    verb: "Remove",
    danger: true,
    description: "Open logs and terminals that depend on it are closed. Workloads keep running.",
    affects: [
      describeGrant(grant),
      ...(await membersOf(grant)).map((name) => `${name}, as a member of ${grant.Subject}`),
    ],
    command: () => cli("grant rm", grant.ID),
    run: async () => {
      await del(ACCESS + path`/grants/${grant.ID}`);
    },
  });
});

export const check = reportFailure(async () => {
  const [users, actions] = await Promise.all([
    namesIn("users", "service-accounts"),
    get<string[]>(`${ACCESS}/actions`),
  ]);
  openAction({
    title: "Check access",
    verb: "Check",
    description: "Find out whether somebody may do something, and which grants decide that.",
    fields: {
      user: { label: "User", required: true, initial: account.value?.Name, suggestions: users },
      action: {
        label: "Action",
        required: true,
        suggestions: actions,
        placeholder: "service.update",
      },
      object: {
        label: "Object",
        required: true,
        hint: "A collection's path, or KIND/NAME such as service/web.",
      },
    },
    command: ({ user, action, object }) =>
      cli("access check", user || "USER", action || "ACTION", object || "OBJECT"),
    run: async (query) => {
      const { IsAllowed, User, Action, Collections, Reasons } = await get<Decision>(
        `${ACCESS}/check`,
        { query },
      );
      const verdict = IsAllowed ? `Allowed: ${User} has` : `Denied: ${User} lacks`;
      return (
        <Notice
          tone={IsAllowed ? "good" : "warn"}
          title={`${verdict} ${Action} on ${Collections.join(", ")}`}
        >
          {Reasons.join("\n")}
        </Notice>
      );
    },
  });
});

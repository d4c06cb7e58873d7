import { del, get, post, request } from "@/api/client";
import type { Client, Collection, Role, Token } from "@/api/wire";
import { openAction } from "@/components/action";
import { Code, Command } from "@/components/Code";
import { download } from "@/components/download";
import type { FieldSpec } from "@/components/Field";
import { Notice } from "@/components/Notice";
import { reportFailure } from "@/components/Toasts";
import { cli, flag } from "@/lib/command";
import { parseDuration } from "@/lib/units";
import { path } from "@/router/match";
import { account } from "@/session/session";
import { ACCESS, type AccountRow } from "../data";

export const isOwn = (owner: AccountRow) => owner.ID === account.value?.ID;

export function createDenied(owner: AccountRow): string | undefined {
  return isOwn(owner) || owner.isService
    ? undefined
    : "Users create their own tokens, in their profile.";
}

function expiryField(initial: string): FieldSpec {
  return { label: "Valid for", initial, required: true, hint: "Such as 12h or 30d; at most 365d." };
}

export const createToken = reportFailure(async (owner: AccountRow) => {
  const [roles, collections] = await Promise.all([
    get<Role[]>(`${ACCESS}/roles`),
    get<Collection[]>(`${ACCESS}/collections`),
  ]);
  const other = isOwn(owner) ? "" : owner.Name;
  openAction({
    title: "Create an API token",
    verb: "Create",
    description: `It has the rights of ${owner.Name}, narrowed by a role and a collection.`,
    fields: {
      name: { label: "Name", required: true, placeholder: "ci" },
      expiry: expiryField("30d"),
      role: {
        label: "Role",
        options: [["", "All actions"], ...roles.map(({ Name }) => [Name, Name] as const)],
      },
      collection: {
        label: "Collection",
        options: [["", "All collections"], ...collections.map(({ Path }) => [Path, Path] as const)],
      },
    },
    command: ({ name, expiry, role, collection }) =>
      cli(
        "token create",
        flag("account", other),
        [flag("expiry", expiry), flag("role", role), flag("collection", collection)],
        name || "NAME",
      ),
    run: async ({ name, expiry, role, collection }) => {
      const { Token } = await post<Required<Token>>("/tokens/v1", {
        Name: name,
        Account: other,
        ExpirySeconds: parseDuration(expiry),
        Roles: role ? [role] : [],
        Collections: collection ? [collection] : [],
      });
      return (
        <>
          <Notice tone="warn">Copy the token now. It is not shown again.</Notice>
          <Code text={Token} />
          <p>
            Send it as <code>Authorization: Bearer</code>, set it as <code>SWARM_TOKEN</code>, or
            give it to <code>docker login</code> as the password.
          </p>
        </>
      );
    },
  });
});

export function revokeToken({ ID, Name, Account, IsSession }: Token): void {
  openAction({
    title: IsSession ? "End a session" : `Revoke ${Name}`,
    verb: "Revoke",
    danger: true,
    affects: IsSession
      ? [`A session of ${Account}, in a browser or a program`]
      : [
          `The token ${Name} of ${Account}, and its open streams`,
          "The credentials that were created with it",
        ],
    command: () => cli("token rm", ID),
    run: async () => {
      await del(path`/tokens/v1/${ID}`);
    },
  });
}

export function createBundle(owner: AccountRow): void {
  openAction({
    title: "Download a client bundle",
    verb: "Download",
    description: `A certificate and key with the rights of ${owner.Name}, for docker, swarm and any Docker library.`,
    fields: {
      name: { label: "Name", required: true, placeholder: `${owner.Name}-laptop` },
      expiry: expiryField("90d"),
    },
    command: ({ name, expiry }) =>
      cli("client create", flag("expiry", expiry), flag("output", "bundle"), name || "NAME"),
    run: async ({ name, expiry }) => {
      const body = { Name: name, ExpirySeconds: parseDuration(expiry) };
      download(`${name}.zip`, await (await request("POST", "/clients/v1/bundle", { body })).blob());
      return (
        <>
          <Notice tone="good">Saved {name}.zip. The cluster keeps no copy of its key.</Notice>
          <Command
            text={`unzip ${name}.zip -d ${name} && cd ${name} && . ./env.sh && docker service ls`}
          />
        </>
      );
    },
  });
}

export function revokeCertificate({ ID, Name }: Client): void {
  openAction({
    title: `Revoke ${Name}`,
    verb: "Revoke",
    danger: true,
    description: "Certificates that were created with it stay valid.",
    affects: [`The bundle or context ${Name}, and its open streams`],
    command: () => cli("client revoke", ID),
    run: async () => {
      await del(path`/clients/v1/${ID}`);
    },
  });
}

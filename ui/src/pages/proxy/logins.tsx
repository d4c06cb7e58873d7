// The dialog that puts a route behind a login, or replaces its users.

import { get, post } from "@/api/client";
import type { Route, ServiceRow, StoredFile } from "@/api/wire";
import { openAction } from "@/components/action";
import { reportFailure } from "@/components/Toasts";
import { encodeText } from "@/lib/base64";
import { cli, flag } from "@/lib/command";
import { hashPassword } from "@/lib/shacrypt";
import { path } from "@/router/match";
import { update } from "../services/actions";
import { previewUsers } from "../uses";
import { ComposeLines } from "./actions";
import { changeRoutes, findRoute, formatRoute } from "./labels";

const FIELD = {
  label: "Logins",
  kind: "lines",
  required: true,
  hint: "One USER:PASSWORD on each line. Only hashes leave the browser.",
} as const;

async function hashLogins(text: string): Promise<string> {
  const hashed = text.split("\n").map(async (line, i) => {
    if (!line.trim()) return "";
    const [, user, password] = /^\s*([A-Za-z0-9][\w.@+-]{0,63}):(.+)$/.exec(line) ?? [];
    if (!password) throw new Error(`Logins: write line ${i + 1} as USER:PASSWORD.`);
    return `${user}:${await hashPassword(password)}\n`;
  });
  const content = (await Promise.all(hashed)).join("");
  if (!content) throw new Error("Logins: enter at least one.");
  return encodeText(content);
}

function addLogins(service: ServiceRow, route: Route): void {
  const name = route.Host + route.Path;
  const initial = `${name
    .replace(/[^\w.]+/g, "-")
    .replace(/^\W+/, "")
    .slice(0, 56)}-logins`;
  const textOf = (secret: string) =>
    formatRoute(name, `${route.Port}`, [...route.Options, `auth=${secret}`].join());
  // A second attempt must not fail on the secret of the first.
  const created = new Set<string>();
  openAction({
    title: `Require a login for ${name}`,
    verb: "Save",
    fields: { logins: FIELD, secret: { label: "New secret", initial, required: true } },
    preview: ({ secret }) => <ComposeLines service={service} add={textOf(secret)} />,
    command: ({ secret }) =>
      [
        cli("secret create", flag("collection", service.Collection), secret, "FILE"),
        cli("service update", flag("route-add", textOf(secret)), service.Name),
      ].join(" &&\n"),
    run: async ({ logins, secret }) => {
      const [key, query] = [JSON.stringify([logins, secret]), { collection: service.Collection }];
      if (!created.has(key))
        await post("/secrets/create", { Name: secret, Data: await hashLogins(logins) }, { query });
      created.add(key);
      await update(service, (spec) => {
        const present = findRoute(spec.Labels, name);
        if (!present) throw new Error(`${service.Name} no longer has the route ${name}.`);
        return { ...spec, Labels: changeRoutes(spec.Labels, { add: `${present},auth=${secret}` }) };
      });
    },
  });
}

async function replaceLogins(service: ServiceRow, route: Route, name: string): Promise<void> {
  // In a stack, the name means the stack's own secret if it has one.
  const secrets = await get<StoredFile[]>("/secrets");
  const named = (wanted: string) => secrets.find(({ Spec }) => Spec.Name === wanted);
  const found = (service.Stack && named(`${service.Stack}_${name}`)) || named(name);
  if (!found) throw new Error(`There is no secret ${name}, or you cannot see it.`);
  const file = await get<StoredFile>(path`/secrets/${found.ID}`);
  openAction({
    title: `Replace the logins of ${route.Host}${route.Path}`,
    verb: "Replace",
    danger: true,
    description: `Nobody can read the present logins in secret ${file.Spec.Name}. Enter all that are to work.`,
    fields: { logins: FIELD },
    preview: previewUsers("secret", file.ID),
    command: () => cli("secret update", file.Spec.Name, "FILE"),
    run: async ({ logins }) => {
      const spec = { ...file.Spec, Data: await hashLogins(logins) };
      await post(path`/secrets/${file.ID}/update`, spec, {
        query: { version: file.Version.Index },
      });
    },
  });
}

export const editLogins = reportFailure(async (service: ServiceRow, route: Route) => {
  const secret = route.Options.find((option) => option.startsWith("auth="))?.slice("auth=".length);
  if (secret) await replaceLogins(service, route, secret);
  else addLogins(service, route);
});

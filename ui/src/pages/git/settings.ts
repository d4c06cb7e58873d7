// What a stack follows, as the fields of a form, as flags and as a request. Pure.

import type { Source } from "@/api/wire";
import type { FieldSpec } from "@/components/Field";
import { cli, flag } from "@/lib/command";
import { checked, ifGiven, setting, toggle } from "@/lib/edits";
import { lines } from "@/lib/pairs";
import { durationText, parseDuration } from "@/lib/units";

/** By the name of the CLI's flag. */
export const FIELDS = {
  git: {
    label: "Repository",
    placeholder: "https://git.example.com/acme/shop.git",
    hint: "For an SSH address, such as git@git.example.com:acme/shop.git, Swarm generates a deploy key.",
    required: true,
  },
  token: {
    label: "Access token",
    kind: "password",
    autocomplete: "new-password",
    hint: "For a private repository with an HTTPS address: TOKEN or USER:TOKEN.",
  },
  branch: { label: "Branch", placeholder: "The default branch" },
  tag: { label: "Or a tag" },
  directory: {
    label: "Directory",
    placeholder: "The repository's root",
    hint: "It has a compose file, or only a Dockerfile.",
  },
  files: {
    label: "Compose files",
    kind: "lines",
    placeholder: "compose.yaml",
    hint: "One on each line; by default the usual one and its override file.",
  },
  compose: {
    label: "Read the files as Docker Compose does",
    kind: "checkbox",
    hint: "Mounted files are copied to the nodes, and data folders become volumes. A running stack switches with a forced deployment, and does not switch back.",
  },
  host: {
    label: "Host name",
    placeholder: "shop.example.com",
    hint: "It is routed unless the compose file has routes of its own.",
  },
  service: { label: "Service", placeholder: "The only one, or the one that is built" },
  port: { label: "Container port", kind: "number", placeholder: "That of EXPOSE, or 80" },
  interval: {
    label: "Check every",
    hint: "Such as 30s or 5m. A webhook makes the check immediate.",
    required: true,
  },
  "on-failure": {
    label: "If a rollout fails",
    options: [
      ["revert", "The failed service gets its old version back"],
      ["rollback", "The whole stack is rolled back"],
    ],
  },
  "report-status": {
    label: "Report each deployment's result at its commit",
    kind: "checkbox",
    hint: "On GitHub, GitLab, Gitea or Forgejo. It needs an access token that may write commit statuses.",
  },
  previews: {
    label: "Previews",
    placeholder: "feature/*",
    hint: "Each matching branch gets a stack and a host name of its own.",
  },
  "preview-domain": { label: "Domain of previews", placeholder: "The stack's host name" },
} satisfies Record<string, FieldSpec>;

export type Values = Record<keyof typeof FIELDS, string>;

export function readValues(source?: Source): Values {
  return {
    git: source?.URL ?? "",
    token: "",
    branch: source?.Branch ?? "",
    tag: source?.Tag ?? "",
    directory: source?.Directory ?? "",
    files: source?.Files.join("\n") ?? "",
    compose: checked(Boolean(source?.Compose)),
    host: source?.Host ?? "",
    service: source?.Service ?? "",
    port: `${source?.Port || ""}`,
    interval: durationText(source?.IntervalSeconds ?? 60),
    "on-failure": source?.OnFailure ?? "revert",
    "report-status": checked(Boolean(source?.ReportStatus)),
    previews: source?.Previews ?? "",
    "preview-domain": source?.PreviewDomain ?? "",
  };
}

/** Settings that are left out stay as they are. */
export function buildRequest(values: Partial<Values>) {
  const text = (name: keyof Values) => values[name]?.trim();
  return {
    URL: text("git"),
    Token: text("token"),
    Branch: text("branch"),
    Tag: text("tag"),
    Directory: text("directory"),
    Files: ifGiven(values.files, lines),
    Compose: ifGiven(values.compose, Boolean),
    Host: text("host"),
    Service: text("service"),
    Port: ifGiven(values.port, Number),
    IntervalSeconds: ifGiven(values.interval, parseDuration),
    OnFailure: text("on-failure"),
    ReportStatus: ifGiven(values["report-status"], Boolean),
    Previews: text("previews"),
    PreviewDomain: text("preview-domain"),
  };
}

export function formatFollowCommand(
  stack: string,
  values: Partial<Values>,
  collection = "",
): string {
  const { token, files, compose, "report-status": reports, ...plain } = values;
  const command = cli(
    "stack follow",
    flag("collection", collection),
    Object.entries(plain).map(([name, value]) =>
      setting(name, value.trim() || (name === "port" ? "0" : "")),
    ),
    flag("compose-file", lines(files ?? "")),
    toggle("compose", compose),
    toggle("report-status", reports),
    Boolean(token) && "--token-stdin",
    stack,
  );
  return token ? `${command} < FILE` : command;
}

// What a user has entered in the compose editor, and the problems that the server finds. Pure.

import type { Converted, Plan, Problem, Revision } from "@/api/wire";
import { cli, flag } from "@/lib/command";
import { lines } from "@/lib/pairs";

export const MAIN_FILE = "compose.yaml";

export interface Draft {
  name: string;
  compose: string;
  /** Lines of a .env file, which add to the stored variables or change them. */
  variables: string;
  /** The secret variables that are stored together with this draft. */
  secretNames?: string[];
  profiles: string;
  /** Further files that the compose file names, by their relative paths. */
  files: Record<string, string>;
  collection: string;
  prune: boolean;
  /** Whether a new stack gets Docker Compose's meaning. An existing one keeps its own. */
  isCompose?: boolean;
}

export function blankDraft(name: string): Draft {
  return {
    name,
    compose: "",
    variables: "",
    profiles: "",
    files: {},
    collection: "",
    prune: false,
  };
}

const profilesOf = (draft: Draft) => lines(draft.profiles.replace(/[\s,]+/g, "\n"));

export function conversionRequest(draft: Draft) {
  // The server reads them as the CLI reads the file of --env-file.
  const dotenv = [draft.files[".env"], draft.variables].filter((text) => text?.trim()).join("\n");
  return {
    Compose: draft.compose,
    Files: dotenv ? { ...draft.files, ".env": dotenv } : draft.files,
    Profiles: profilesOf(draft),
    Prune: draft.prune,
    SecretVariables: draft.secretNames,
    ComposeMeaning: draft.isCompose || undefined,
  };
}

export function deployCommand(draft: Draft): string {
  return cli(
    draft.isCompose ? "up" : "stack deploy",
    ["-c", MAIN_FILE],
    flag("profile", profilesOf(draft)),
    flag("collection", draft.collection),
    draft.prune && "--prune",
    draft.name,
  );
}

/** What becomes of each mounted path of the project, a line each. */
export function describeMounts({ Deployment }: Converted): string {
  const mounts = Deployment?.Project?.Mounts ?? [];
  return mounts.map(({ Source, Note }) => `${Source}: ${Note}`).join("\n");
}

/** Names the services of a stack that a file lacks, and that its plan does not remove. */
export function describeLeftOut(
  present: readonly string[],
  found: Converted,
  plan: Plan,
): string[] {
  const known: unknown[] = [
    ...(found.Deployment?.Services.map(({ Spec }) => Spec.Name) ?? []),
    ...plan.Changes.filter(({ Kind }) => Kind === "service").map(({ Name }) => Name),
  ];
  return present
    .filter((name) => !known.includes(name))
    .map(
      (name) =>
        `Service ${name} is not in the file or its profiles, and stays. To remove it, choose “Remove services that are not in the file”.`,
    );
}

/** Warns if a stack's newest revision is not the one on which a draft is based; 0 is none. */
export function othersWork(name: string, base: number, newest?: Revision): string[] {
  if (!newest || newest.Revision === base) return [];
  const latest = `${newest.User || "Somebody"} has deployed revision ${newest.Revision}`;
  return base
    ? [`${latest} since you opened the editor. This plan may undo it.`]
    : [`The stack ${name} exists already: ${latest}. This plan changes that stack.`];
}

/** Splits the error of a deployment into problems, each at the line of the object that it names. */
export function problemsOf(message: string, objectLines: Record<string, number>): Problem[] {
  return lines(message).map((text) => {
    const object = /\b(?:service|network|secret|config) [\w.-]+(?=:)/.exec(text)?.[0] ?? "";
    return {
      File: MAIN_FILE,
      Line: objectLines[object] ?? 0,
      Column: 0,
      Message: text.replace(/^- /, ""),
    };
  });
}

export function isInEditor(problem: Problem): boolean {
  return Boolean(problem.Line) && problem.File === MAIN_FILE;
}

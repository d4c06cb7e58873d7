// What a user has entered in the compose editor, and the problems that the server finds. Pure.

import { cli, flag } from "@/lib/command";
import { lines, parsePairs } from "@/lib/pairs";
import type { Problem } from "./types";

export const MAIN_FILE = "compose.yaml";

export interface Draft {
  name: string;
  compose: string;
  /** Lines of NAME=value. */
  variables: string;
  profiles: string;
  /** Further files that the compose file names, by their relative paths. */
  files: Record<string, string>;
  collection: string;
  prune: boolean;
}

const profilesOf = (draft: Draft) => lines(draft.profiles.replace(/[\s,]+/g, "\n"));

export function conversionRequest(draft: Draft) {
  return {
    Compose: draft.compose,
    Variables: parsePairs(draft.variables),
    Files: draft.files,
    Profiles: profilesOf(draft),
    Prune: draft.prune,
  };
}

export function deployCommand(draft: Draft): string {
  return cli(
    "stack deploy",
    ["-c", MAIN_FILE],
    draft.variables.trim() !== "" && ["--env-file", ".env"],
    flag("profile", profilesOf(draft)),
    flag("collection", draft.collection),
    draft.prune && "--prune",
    draft.name,
  );
}

/** Splits the error of a deployment into problems, each at the line of the object that it names. */
export function problemsOf(message: string, objectLines: Record<string, number>): Problem[] {
  return lines(message).map((text) => {
    const object = /\b(?:service|network|secret|config) [\w.-]+(?=:)/.exec(text)?.[0] ?? "";
    return { File: MAIN_FILE, Line: objectLines[object], Message: text.replace(/^- /, "") };
  });
}

export function isInEditor(problem: Problem): boolean {
  return Boolean(problem.Line) && problem.File === MAIN_FILE;
}

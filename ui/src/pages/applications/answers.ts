// What a user enters in the review of a repository, and how it changes the application. Pure.

import type { NeededVariable, Review } from "@/api/wire";
import type { Application } from "./application";

/** By `value NAME`, `kind NAME`, `skip FILE`, `file`, `service` and `anyway`. */
export type Answers = Partial<Record<string, string>>;

export const VARIABLE_KINDS = [
  ["plain", "Plain"],
  ["secret", "Secret"],
  ["random", "Random secret"],
] as const;

// Frameworks put variables with PUBLIC into the pages that they build.
const SECRET_NAME = /^(?!.*PUBLIC).*(PASSWORD|PASSWD|PASS|SECRET|TOKEN|KEY|KEY_BASE)$/i;

export function kindOf({ Name }: NeededVariable, answers: Answers): string {
  return answers[`kind ${Name}`] ?? (SECRET_NAME.test(Name) ? "secret" : "plain");
}

/** A value as a .env file has it. */
const quote = (text: string) =>
  /^[\w.,:/@+-]*$/.test(text) ? text : `"${text.replace(/[\\"$]/g, "\\$&")}"`;

/** The fields that the answers change; none if the review still holds. */
export function applyAnswers(
  application: Application,
  review: Review,
  answers: Answers,
): Partial<Application> {
  const part: Partial<Application> = {};
  for (const variable of review.Variables) {
    const { variables, secrets } = { ...application, ...part };
    const [name, kind] = [variable.Name, kindOf(variable, answers)];
    const value = kind === "random" ? "" : (answers[`value ${name}`] ?? "");
    if (kind === "plain" && value) part.variables = `${variables}\n${name}=${quote(value)}`.trim();
    else if (kind === "random" || value) part.secrets = [...secrets, { name, value }];
  }
  const files =
    answers.file && answers.file !== review.Files[0]
      ? [answers.file]
      : review.Files.filter((file) => !answers[`skip ${file}`]);
  if (files.join() !== review.Files.join()) part.files = files.join("\n");
  if (answers.service !== undefined && answers.service !== application.service)
    part.service = answers.service;
  return part;
}

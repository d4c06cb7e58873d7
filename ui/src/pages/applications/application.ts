// What a user has entered under "New application", and the compose file for an image. Pure.

import type { Variable } from "@/api/wire";
import { ROUTE_LABEL } from "../proxy/labels";

export type Kind = "git" | "compose" | "image" | "template";

export interface Application {
  name: string;
  collection: string;
  git: string;
  token: string;
  branch: string;
  directory: string;
  /** The compose files in that directory, one on each line. */
  files: string;
  reportStatus: string;
  compose: string;
  image: string;
  template: string;
  /** The folder of an image's container that is kept in a volume. */
  dataPath: string;
  /** Lines of a .env file. */
  variables: string;
  /** An empty value stands for a random one. */
  secrets: { name: string; value: string }[];
  host: string;
  service: string;
  port: string;
}

export const BLANK: Application = {
  ...{ name: "", collection: "", git: "", token: "", branch: "", directory: "", files: "" },
  ...{ compose: "", image: "", template: "", dataPath: "", variables: "", secrets: [] },
  ...{ reportStatus: "", host: "", service: "", port: "" },
};

/** The last part of a repository's or an image's name, as a stack's name. */
export function suggestName(address: string): string {
  const path = address.trim().replace(/@sha256:.*|(\.git)?\/*$/g, "");
  const last = path.includes("/")
    ? path.replace(/.*\//, "").replace(/:.*/, "")
    : path.replace(/^.*@.*:|:.*/, "");
  return last
    .toLowerCase()
    .replace(/[^a-z0-9]+/g, "-")
    .replace(/^-|-$/g, "");
}

/** A text that YAML and the expansion of variables both leave as it is. */
const quote = (text: string) => JSON.stringify(text.trim().replaceAll("$", () => "$$"));

/** Plain variables become the environment, and secret ones files in /run/secrets. */
export function composeImage(
  { image, dataPath }: Application,
  variables: readonly Variable[],
  route: string,
): string {
  const names = (isSecret: boolean) =>
    variables.filter(({ Secret }) => Secret === isSecret).map(({ Name }) => Name);
  const section = (key: string, items: string[]) =>
    items.length ? [`${key}:`, ...items.map((item) => `  ${item}`)] : [];
  const service = [
    `image: ${quote(image)}`,
    ...section(
      "environment",
      names(false).map((name) => `- ${name}=\${${name}}`),
    ),
    ...section(
      "secrets",
      names(true).map((name) => `- ${quote(name)}`),
    ),
    ...section("volumes", dataPath.trim() ? [`- ${quote(`data:${dataPath.trim()}`)}`] : []),
    ...section("deploy", section("labels", route ? [`${ROUTE_LABEL}: ${quote(route)}`] : [])),
  ];
  return [
    ...section("services", section("app", service)),
    ...section(
      "secrets",
      names(true).map((name) => `${quote(name)}: {environment: ${quote(name)}}`),
    ),
    ...section("volumes", dataPath.trim() ? ["data:"] : []),
    "",
  ].join("\n");
}

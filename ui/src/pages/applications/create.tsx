// Checks a new application, and opens the dialog that creates it.

import { post } from "@/api/client";
import type { Problem, Variable } from "@/api/wire";
import { openAction } from "@/components/action";
import { Facts } from "@/components/Card";
import { Code } from "@/components/Code";
import { Notice } from "@/components/Notice";
import { changedValues } from "@/lib/edits";
import { capitalize } from "@/lib/format";
import { servicesByStack } from "@/live/store";
import { navigate } from "@/router/location";
import { href, path } from "@/router/match";
import { isFollowed, saveSource } from "../git/data";
import { buildRequest, formatFollowCommand, readValues } from "../git/settings";
import { checkRoute } from "../proxy/labels";
import { convert } from "../stacks/check";
import { newestRevision } from "../stacks/Deploy";
import { blankDraft, deployCommand } from "../stacks/draft";
import { formatSetCommands } from "../variables/commands";
import {
  fetchVariables,
  generateSecret,
  parseVariables,
  saveVariables,
} from "../variables/variables";
import { type Application, composeImage, type Kind } from "./application";
import { addRouteLabel, listServices } from "./composetext";

const DEFAULT_PORT = "80";

interface Creation {
  description: string;
  variables: Variable[];
  facts: Record<string, string>;
  compose?: string;
  warnings?: Problem[];
  command: string;
  send: () => Promise<unknown>;
}

/** Nothing may change another stack, not even its variables. */
async function checkNameIsFree(name: string): Promise<void> {
  const found = await Promise.all([newestRevision(name), isFollowed(name)]);
  if (servicesByStack.value.has(name) || found.some(Boolean))
    throw new Error(`The stack ${name} exists already. Choose another name.`);
}

/** A secret without a value is one that is stored, and stays: a volume may depend on it. */
async function readVariables(application: Application, stored: Variable[]): Promise<Variable[]> {
  const isStored = (name: string) =>
    stored.some(({ Name, Secret }) => Secret && Name === name.trim());
  const { name: stack, collection, variables, secrets } = application;
  const all = [
    ...(await parseVariables({ stack, collection }, variables)),
    ...secrets.map(({ name, value }) => ({
      Name: name.trim(),
      Value: value || (isStored(name) ? "" : generateSecret()),
      Secret: true,
    })),
  ];
  const names = all.map(({ Name }) => Name);
  const repeated = names.find((name, i) => names.indexOf(name) < i);
  if (repeated) throw new Error(`The variable ${repeated} is given twice.`);
  return all;
}

function prepareGit(application: Application, variables: Variable[]): Creation {
  const { name, collection, git, token, branch, directory, service, port } = application;
  const host = application.host.trim().replace(/^https?:\/\/|\/$/g, "");
  const defaults = readValues();
  const values = changedValues(defaults, {
    ...defaults,
    git,
    token,
    branch,
    directory,
    host,
    service,
    port,
  });
  return {
    description: "The cluster builds and deploys the newest commit now, and each new one after it.",
    variables,
    facts: { Repository: git, Branch: branch, Directory: directory, "Host name": host },
    command: formatFollowCommand(name, values, collection),
    send: () => saveSource(name, buildRequest(values), collection),
  };
}

async function prepareCompose(
  kind: Kind,
  application: Application,
  given: Variable[],
): Promise<Creation> {
  const { name, collection, host, port, service } = application;
  const route = host.trim() && checkRoute(host, port || DEFAULT_PORT);
  let compose = kind === "image" ? composeImage(application, given, route) : application.compose;
  if (kind === "compose" && route) {
    const services = listServices(compose);
    compose = addRouteLabel(
      compose,
      services.includes(service) ? service : (services[0] ?? ""),
      route,
    );
  }
  const secrets = given.filter(({ Secret }) => Secret);
  const draft = {
    ...blankDraft(name),
    ...{ compose, collection, variables: application.variables },
    secretNames: secrets.map(({ Name }) => Name),
  };
  const found = await convert(draft, true);
  if (!found.Deployment) throw new Error(found.Problems.map(({ Message }) => Message).join("\n"));
  return {
    description: "The stack keeps this compose file, and you can edit it later.",
    variables: [...found.Variables, ...secrets],
    facts: {},
    compose,
    warnings: found.Warnings,
    command: deployCommand(draft),
    send: () => post(path`/stacks/v1/${name}/deploy`, found.Deployment, { query: { collection } }),
  };
}

/** Throws what is wrong with the form. Nothing is stored before the dialog is confirmed. */
export async function reviewApplication(
  kind: Kind,
  application: Application,
  onCreated: () => void,
): Promise<void> {
  const { name, collection } = application;
  await checkNameIsFree(name);
  const scope = { stack: name, collection };
  // Variables outlast a stack, as its volumes do.
  const stored = await fetchVariables(scope);
  const given = await readVariables(application, stored);
  const creation =
    kind === "git"
      ? prepareGit(application, given)
      : await prepareCompose(kind, application, given);
  const { variables, compose, warnings = [] } = creation;
  const names = variables.map(({ Name, Secret }) => (Secret ? `${Name} (secret)` : Name));
  const changed = variables.filter(({ Secret, Value }) => !Secret || Value);
  const replaced = stored.filter((old) =>
    changed.some(({ Name, Value }) => Name === old.Name && Value !== old.Value),
  );
  const kept = stored.filter((old) => !replaced.includes(old)).map(({ Name }) => Name);
  openAction({
    title: `Create ${name}`,
    verb: "Create",
    wide: true,
    description: creation.description,
    affects: replaced.map(({ Name }) => `The stored variable ${Name}, whose value is replaced`),
    preview: () => (
      <>
        <Facts
          of={{
            ...creation.facts,
            Variables: names.join(", "),
            "Kept from before": kept.join(", "),
          }}
        />
        {compose && <Code text={compose} />}
        {warnings.length > 0 && (
          <Notice tone="warn">
            {warnings.map(({ Message }) => capitalize(Message)).join("\n")}
          </Notice>
        )}
      </>
    ),
    command: () => [...formatSetCommands(scope, changed), creation.command].join(" &&\n"),
    run: async () => {
      await checkNameIsFree(name);
      await saveVariables(scope, changed);
      await creation.send();
      onCreated();
      navigate(href`/stacks/${name}/deployments`);
      return undefined;
    },
  });
}

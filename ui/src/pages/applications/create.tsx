// Checks a new application, and opens the dialog that creates it.

import { get, post } from "@/api/client";
import type { Deployment, Plan, Problem, Review, TemplateProject, Variable } from "@/api/wire";
import { openAction } from "@/components/action";
import { Facts } from "@/components/Card";
import { Code } from "@/components/Code";
import { encodeText } from "@/lib/base64";
import { cli, flag } from "@/lib/command";
import { changedValues, checked } from "@/lib/edits";
import { servicesByStack } from "@/live/store";
import { navigate } from "@/router/location";
import { href, path } from "@/router/match";
import { isFollowed, saveSource } from "../git/data";
import { buildRequest, formatFollowCommand, readValues } from "../git/settings";
import { shortCommit } from "../git/status";
import { checkRoute } from "../proxy/labels";
import { convert } from "../stacks/check";
import { newestRevision } from "../stacks/Deploy";
import { blankDraft, deployCommand, describeMounts, MAIN_FILE } from "../stacks/draft";
import { formatSetCommands } from "../variables/commands";
import {
  fetchVariables,
  generateSecret,
  parseVariables,
  saveVariables,
} from "../variables/variables";
import { type Answers, applyAnswers } from "./answers";
import { type Application, composeImage, type Kind } from "./application";
import { addRouteLabel, listServices } from "./composetext";
import { RepositoryReview } from "./RepositoryReview";

const DEFAULT_PORT = "80";

interface Creation {
  description: string;
  variables: Variable[];
  facts: Record<string, string | undefined>;
  review?: Review;
  compose?: string;
  warnings?: Problem[];
  plan?: Plan;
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

const hasValue = ({ Secret, Value }: Variable) => !Secret || Value;

async function prepareGit(application: Application, variables: Variable[]): Promise<Creation> {
  const { name, collection, git, token, branch, directory, files, service, port } = application;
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
    files,
    compose: checked(true),
    "report-status": application.reportStatus,
  });
  const asked = { Source: buildRequest(values), Variables: variables.filter(hasValue) };
  const review = await post<Review>(path`/stacks/v1/${name}/review`, asked, {
    query: { collection, dryRun: true },
  });
  return {
    description: "The cluster builds and deploys the newest commit now, and each new one after it.",
    variables,
    facts: {
      Repository: git,
      Branch: branch,
      Directory: directory,
      "Host name": host,
      Commit: review.Commit && `${shortCommit(review.Commit)} ${review.Subject}`,
      "Host keys": review.HostKeys.join("\n"),
      "Compose files": review.Files.join(", "),
      Mounts: review.Mounts.join("\n"),
    },
    review,
    command: formatFollowCommand(name, values, collection),
    send: () => saveSource(name, asked.Source, collection),
  };
}

/** A deployment for a dry run. It brings along the secret variables that are not stored yet. */
function withSecrets(deployment: Deployment, variables: Variable[]): Deployment {
  const SecretVariables = { ...deployment.SecretVariables };
  const Secrets = deployment.Secrets.map((spec) => {
    const name = String(spec.Name);
    const value = variables.find((v) => v.Secret && v.Name === SecretVariables[name])?.Value;
    if (!value) return spec;
    delete SecretVariables[name];
    return { ...spec, Data: encodeText(value) };
  });
  return { ...deployment, Secrets, SecretVariables };
}

async function prepareCompose(
  kind: Kind,
  application: Application,
  given: Variable[],
  files: Record<string, string> = {},
): Promise<Creation> {
  const { name, collection, host, port, service } = application;
  const route = kind === "template" ? "" : host.trim() && checkRoute(host, port || DEFAULT_PORT);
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
    ...{ compose, collection, files, variables: application.variables, isCompose: true },
    secretNames: secrets.map(({ Name }) => Name),
  };
  const found = await convert(draft, true);
  if (!found.Deployment) throw new Error(found.Problems.map(({ Message }) => Message).join("\n"));
  const variables = [...found.Variables, ...secrets];
  const deploy = (deployment: unknown, dryRun: boolean) =>
    post<Plan>(path`/stacks/v1/${name}/deploy`, deployment, { query: { collection, dryRun } });
  return {
    description: "The stack keeps this compose file, and you can edit it later.",
    variables,
    plan: await deploy(withSecrets(found.Deployment, variables), true),
    facts: { Mounts: describeMounts(found) },
    compose,
    warnings: found.Warnings,
    command: deployCommand(draft),
    send: () => deploy(found.Deployment, false),
  };
}

async function prepareTemplate(application: Application, given: Variable[]): Promise<Creation> {
  const { template, name } = application;
  const host = application.host.trim().replace(/^https?:\/\/|\/$/g, "");
  const query = { name: template, host };
  const project = await get<TemplateProject>("/templates/v1/project", { query });
  const { [MAIN_FILE]: compose = "", ...files } = project.Files;
  const creation = await prepareCompose("template", { ...application, compose }, given, files);
  const accesses = project.Accesses.map((Message) => ({ File: "", Line: 0, Column: 0, Message }));
  const fetch = cli("template get", flag("host", host), template, name);
  return {
    ...creation,
    description:
      "This is a stranger's file, which Swarm has not tested. Many applications make their first visitor the administrator, so open the site at once.",
    facts: { "Host names": project.Hosts.join(", "), ...creation.facts },
    warnings: [...accesses, ...(creation.warnings ?? [])],
    command: [fetch, `cd ${name}`, creation.command].join(" &&\n"),
  };
}

function prepare(kind: Kind, application: Application, given: Variable[]): Promise<Creation> {
  if (kind === "git") return prepareGit(application, given);
  if (kind === "template") return prepareTemplate(application, given);
  return prepareCompose(kind, application, given);
}

/** Throws what is wrong with the form. Nothing is stored before the dialog is confirmed. */
export async function reviewApplication(
  kind: Kind,
  application: Application,
  form: { change: (part: Partial<Application>) => void; clear: () => void },
): Promise<void> {
  const { name, collection } = application;
  await checkNameIsFree(name);
  const scope = { stack: name, collection };
  // Variables outlast a stack, as its volumes do.
  const stored = await fetchVariables(scope);
  const given = await readVariables(application, stored);
  const creation = await prepare(kind, application, given);
  const { variables, compose, review, plan, warnings = [] } = creation;
  const names = variables.map(({ Name, Secret }) => (Secret ? `${Name} (secret)` : Name));
  const changed = variables.filter(hasValue);
  const replaced = stored.filter((old) =>
    changed.some(({ Name, Value }) => Name === old.Name && Value !== old.Value),
  );
  const kept = stored.filter((old) => !replaced.includes(old)).map(({ Name }) => Name);
  const findEdits = (answers: Answers) =>
    review ? applyAnswers(application, review, answers) : {};
  const isReady = (answers: Answers) =>
    !Object.keys(findEdits(answers)).length && (!review?.Problems.length || answers.anyway);
  openAction<string>({
    title: `Create ${name}`,
    verb: (answers) => (isReady(answers) ? "Create" : "Review again"),
    wide: true,
    description: creation.description,
    plan: {
      ...plan,
      Warnings: [...warnings.map(({ Message }) => Message), ...(plan?.Warnings ?? [])],
    },
    affects: replaced.map(({ Name }) => `The stored variable ${Name}, whose value is replaced`),
    preview: (answers, set) => (
      <>
        {review && <RepositoryReview {...{ application, review, answers, set }} />}
        <Facts
          of={{
            ...creation.facts,
            Variables: names.join(", "),
            "Kept from before": kept.join(", "),
          }}
        />
        {compose && <Code text={compose} />}
      </>
    ),
    command: () => [...formatSetCommands(scope, changed), creation.command].join(" &&\n"),
    run: async (answers) => {
      if (!isReady(answers)) {
        const edits = findEdits(answers);
        form.change(edits);
        await reviewApplication(kind, { ...application, ...edits }, form);
        return undefined;
      }
      await checkNameIsFree(name);
      await saveVariables(scope, changed);
      await creation.send();
      form.clear();
      navigate(href`/stacks/${name}/deployments`);
    },
  });
}

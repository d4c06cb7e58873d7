import { del, get, post } from "@/api/client";
import type { Route, Source } from "@/api/wire";
import { Affected, openAction } from "@/components/action";
import { filledIn } from "@/components/initial";
import { reportFailure } from "@/components/Toasts";
import { cli } from "@/lib/command";
import { changedValues } from "@/lib/edits";
import { servicesByStack } from "@/live/store";
import { navigate } from "@/router/location";
import { href, path } from "@/router/match";
import { followPath, saveSource } from "./data";
import { buildRequest, FIELDS, formatFollowCommand, readValues } from "./settings";
import { describeRef } from "./status";

/** Proposes the address that a running stack has, since its repository may have no routes. */
export const switchToGit = reportFailure(async (stack: string) => {
  const service = (servicesByStack.value.get(stack) ?? []).map(({ ID }) => ID).join();
  const routes = service ? await get<Route[]>("/proxy/v1/routes", { query: { service } }) : [];
  follow(stack, undefined, routes);
});

/** Starts to follow a repository, or changes how. `routes` are those that the stack serves now. */
export function follow(stack: string, source?: Source, routes: readonly Route[] = []): void {
  const before = readValues(source);
  const main = routes.find(({ Host, Path }) => Host && !Path);
  const address = main && {
    host: main.Host,
    service: main.ServiceName.replace(`${stack}_`, ""),
    port: `${main.Port}`,
  };
  const kept = { placeholder: "Unchanged", hint: "A new address drops the stored token." };
  const token = source?.HasToken ? { ...FIELDS.token, ...kept } : FIELDS.token;
  openAction({
    title: source ? `Git settings of ${stack}` : `Deploy ${stack} from git`,
    verb: source ? "Save" : "Follow",
    description: source
      ? undefined
      : "The repository's compose file replaces the stack's, now and after each push. Volumes and variables stay.",
    fields: filledIn({ ...FIELDS, token }, { ...before, ...address }),
    preview: ({ host }) => (
      <Affected
        names={routes
          .filter((route) => route !== main || route.Host !== host.trim().toLowerCase())
          .map(({ Host, Path }) => `Route ${Host}${Path}, which ends unless the repository has it`)}
      />
    ),
    command: (values) => formatFollowCommand(stack, changedValues(before, values)),
    run: async (values) => {
      await saveSource(stack, buildRequest(changedValues(before, values)));
      if (!source) navigate(href`/stacks/${stack}/deployments`);
    },
  });
}

export function redeploy(source: Source): void {
  const stack = source.Stack;
  const harms = Object.entries(source.LastDeployment?.Harms ?? {});
  openAction({
    title: `Deploy ${stack} again`,
    verb: "Deploy",
    description: `The newest commit of ${describeRef(source)} is built and deployed with the present variables. This undoes changes that were made by hand.`,
    affects: source.Drift.map(({ Kind, Name }) => `The ${Kind} ${Name}, which was changed by hand`),
    fields: {
      force: {
        kind: "checkbox",
        label: "Even if a file or variable is missing",
        hint: "This also confirms a switch to Compose mode.",
      },
    },
    plan: { Consequences: harms.map(([Harm, Message]) => ({ Harm, Message, IsQuestion: false })) },
    command: ({ force }) => cli("stack redeploy", Boolean(force) && "--force", stack),
    run: async ({ force }) => {
      // The manager applies consent to the commit that it has tried last.
      const last = harms.length && (await get<Source>(followPath(stack))).LastDeployment;
      if (last && last.Commit !== source.LastDeployment?.Commit)
        throw new Error("A newer commit has arrived. Close this, and review that one.");
      await post(path`/stacks/v1/${stack}/redeploy`, undefined, { query: { force: !!force } });
      navigate(href`/stacks/${stack}/deployments`);
    },
  });
}

export const listPreviews = (source: Source | null | undefined) =>
  source?.PreviewStacks.map(({ Stack }) => `Preview ${Stack}, which is removed with its volumes`) ??
  [];

export function unfollow(source: Source): void {
  openAction({
    title: `Stop following ${source.URL}`,
    verb: "Stop following",
    danger: true,
    description:
      "The services keep running, and the variables stay. The token and the deploy key are deleted.",
    affects: [`Stack ${source.Stack}, which no push changes any more`, ...listPreviews(source)],
    command: () => cli("stack unfollow", source.Stack),
    run: async () => {
      await del(followPath(source.Stack));
    },
  });
}

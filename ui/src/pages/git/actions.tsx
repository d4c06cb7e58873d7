import { del, post } from "@/api/client";
import type { Source } from "@/api/wire";
import { openAction } from "@/components/action";
import { filledIn } from "@/components/initial";
import { cli } from "@/lib/command";
import { changedValues } from "@/lib/edits";
import { navigate } from "@/router/location";
import { href, path } from "@/router/match";
import { followPath, saveSource } from "./data";
import { buildRequest, FIELDS, formatFollowCommand, readValues } from "./settings";
import { describeRef } from "./status";

/** Starts to follow a repository, or changes how. `host` is one that the stack serves now. */
export function follow(stack: string, source?: Source, host = ""): void {
  const before = readValues(source);
  const kept = { placeholder: "Unchanged", hint: "A new address drops the stored token." };
  const token = source?.HasToken ? { ...FIELDS.token, ...kept } : FIELDS.token;
  openAction({
    title: source ? `Git settings of ${stack}` : `Deploy ${stack} from git`,
    verb: source ? "Save" : "Follow",
    description: source
      ? undefined
      : "The repository's compose file replaces the stack's, now and after each push. Volumes and variables stay.",
    fields: filledIn({ ...FIELDS, token }, { ...before, host: before.host || host }),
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

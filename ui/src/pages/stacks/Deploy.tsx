import { ListChecks } from "lucide-preact";
import { useEffect, useMemo, useState } from "preact/hooks";
import { ApiError, get, post } from "@/api/client";
import { useResource } from "@/api/resource";
import type { Converted, Plan, Revision, RevisionDetails } from "@/api/wire";
import { openAction } from "@/components/action";
import { Button } from "@/components/Button";
import { Facts } from "@/components/Card";
import { Loading, Notice } from "@/components/Notice";
import { type Link, Page } from "@/components/Page";
import { messageOf } from "@/lib/format";
import { servicesByStack } from "@/live/store";
import { lazy } from "@/router/lazy";
import { navigate, queryParam } from "@/router/location";
import { href, path } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { denied } from "@/session/rights";
import { formatSetCommands } from "../variables/commands";
import { savePasted } from "../variables/variables";
import { Changes } from "./Changes";
import { convert, useFindings } from "./check";
import { DeployOptions } from "./DeployOptions";
import {
  blankDraft,
  type Draft,
  deployCommand,
  describeLeftOut,
  describeMounts,
  othersWork,
  problemsOf,
} from "./draft";
import { Problems } from "./Problems";

const Editor = lazy(async () => (await import("./Editor")).Editor);

// Drafts outlive a visit to another page. They may contain secrets, so they are only in memory.
const drafts = new Map<string, { draft: Draft; base: number }>();
addEventListener("beforeunload", (event) => drafts.size && event.preventDefault());

/** The editor for a new stack, or for the latest compose file of the one in the address. */
export function Deploy({ params: { name = "" } }: PageProps) {
  const revisions = path`/stacks/v1/${name}/revisions`;
  const history = useResource<Revision[]>(name ? revisions : undefined, { isCached: false });
  // The revision on which the user works stays the same when somebody else deploys.
  const isLoaded = Boolean(history.data);
  const latest = useMemo(() => history.data?.[0]?.Revision, [isLoaded]);
  const details = useResource<RevisionDetails>(latest ? `${revisions}/${latest}` : undefined, {
    isCached: false,
  });
  if (name && (!history.data || (latest && !details.data))) {
    const error = history.error ?? details.error;
    return (
      <Page title={`Edit ${name}`}>
        {error ? <Notice tone="bad">{error}</Notice> : <Loading />}
      </Page>
    );
  }
  return <DeployForm stack={name} latest={latest ?? 0} stored={details.data?.ComposeFiles ?? {}} />;
}

interface FormProps {
  stack: string;
  /** The revision whose files are `stored`; 0 for a new stack. */
  latest: number;
  stored: Record<string, string>;
}

function DeployForm({ stack, latest, stored }: FormProps) {
  const resumed = useMemo(() => drafts.get(stack), [stack]);
  const base = resumed?.base ?? latest;
  const names = Object.keys(stored);
  const original: Draft = { ...blankDraft(stack), compose: Object.values(stored)[0] ?? "" };
  const [draft, setDraft] = useState<Draft>({
    ...(resumed?.draft ?? original),
    isCompose: !stack && queryParam("meaning") === "compose",
  });
  const [findings, setFindings] = useFindings(draft);
  const [isPlanning, setPlanning] = useState(false);
  const [cursor, setCursor] = useState<{ line: number }>();
  const leaving = useMemo(() => new AbortController(), []);
  useEffect(() => () => leaving.abort(), [leaving]);
  const change = (part: Partial<Draft>) =>
    setDraft((old) => {
      drafts.set(stack, { draft: { ...old, ...part }, base });
      return { ...old, ...part };
    });

  async function review() {
    let found: Converted | undefined;
    setPlanning(true);
    try {
      found = await convert(draft, true, leaving.signal);
      setFindings({ draft, problems: found.Problems, warnings: found.Warnings });
      if (found.Deployment) await showPlan(draft, base, found, () => drafts.delete(stack));
    } catch (error) {
      const problems = problemsOf(messageOf(error), found?.Lines ?? {});
      setFindings({ draft, problems, warnings: found?.Warnings ?? [] });
    }
    setPlanning(false);
  }

  const crumbs: Link[] = [["Applications", "/ui/"]];
  if (stack) crumbs.push([stack, href`/stacks/${stack}`]);
  const missing = !draft.name
    ? "Enter the stack's name."
    : !draft.compose.trim() && "Enter a compose file.";
  const discard = () => {
    drafts.delete(stack);
    navigate(crumbs.at(-1)?.[1] ?? "/ui/");
  };
  return (
    <Page
      title={stack ? `Edit ${stack}` : "Deploy a stack"}
      crumbs={crumbs}
      actions={
        <>
          <Button onClick={discard}>Discard</Button>
          <Button
            kind="primary"
            icon={ListChecks}
            busy={isPlanning}
            denied={denied("stack.deploy") ?? missing}
            onClick={review}
          >
            Review plan
          </Button>
        </>
      }
    >
      {resumed && (
        <Notice
          tone={base === latest ? "plain" : "warn"}
          title="This is your draft, which is not deployed"
        >
          {base !== latest && `It is based on revision ${base}, and may undo revision ${latest}. `}
          Discard deletes it.
        </Notice>
      )}
      {stack && !names.length && (
        <Notice>The cluster has no compose file of this stack. Paste it here.</Notice>
      )}
      {names.length > 1 && (
        <Notice tone="warn" title={`This stack was deployed from ${names.join(", ")}`}>
          The editor has only the first of them. Merge the others into it, or use the CLI.
        </Notice>
      )}
      <div class="deploy">
        <section class="card">
          <div class="editor">
            <Editor
              initial={draft.compose}
              findings={findings.draft === draft ? findings : undefined}
              cursor={cursor}
              onChange={(compose) => change({ compose })}
            />
          </div>
          <Problems draft={draft} findings={findings} onPick={(line) => setCursor({ line })} />
        </section>
        <DeployOptions
          draft={draft}
          isNew={!stack}
          onChange={change}
          onRecheck={() => setDraft((old) => ({ ...old }))}
        />
      </div>
    </Page>
  );
}

export async function newestRevision(name: string): Promise<Revision | undefined> {
  try {
    return (await get<Revision[]>(path`/stacks/v1/${name}/revisions`))[0];
  } catch (error) {
    if (error instanceof ApiError && error.status === 403) return undefined;
    throw error;
  }
}

async function showPlan(draft: Draft, base: number, found: Converted, onDeployed: () => void) {
  const { name, collection } = draft;
  const scope = { stack: name, collection };
  const send = (dryRun: boolean) =>
    post<Plan>(path`/stacks/v1/${name}/deploy`, found.Deployment, {
      query: { dryRun, collection },
    });
  const plan = await send(true);
  const others = othersWork(name, base, await newestRevision(name));
  const present = servicesByStack.value.get(name)?.map(({ Name }) => Name) ?? [];
  const Warnings = [
    ...others,
    ...describeLeftOut(present, found, plan),
    ...found.Warnings.map(({ Message }) => Message),
    ...plan.Warnings,
  ];
  const mounts = describeMounts(found);
  openAction({
    title: `Deploy ${name}`,
    verb: "Deploy",
    wide: true,
    danger: plan.Changes.some((change) => change.Action === "remove"),
    description: "These changes are applied together, or not at all.",
    plan: { ...plan, Warnings },
    preview: () => (
      <>
        <Changes changes={plan.Changes} />
        {mounts && <Facts of={{ Mounts: mounts }} />}
      </>
    ),
    command: () =>
      [...formatSetCommands(scope, found.Variables), deployCommand(draft)].join(" &&\n"),
    run: async () => {
      if (JSON.stringify((await send(true)).Changes) !== JSON.stringify(plan.Changes))
        throw new Error("The stack has changed since this plan. Close it, and review the new one.");
      await savePasted(scope, found.Variables);
      const { Revision } = await send(false);
      onDeployed();
      navigate(href`/stacks/${name}`);
      return `Deployed revision ${Revision} of ${name}.`;
    },
  });
}

// Reboots of nodes in turn: the dialog with the plan, and the state of the run.

import { Power } from "lucide-preact";
import { del, get, post } from "@/api/client";
import { useResource } from "@/api/resource";
import type { RebootPlan, RebootRun } from "@/api/wire";
import { openAction } from "@/components/action";
import { Button } from "@/components/Button";
import { Notice } from "@/components/Notice";
import { reportFailure } from "@/components/Toasts";
import { cli } from "@/lib/command";
import { capitalize } from "@/lib/format";
import { nodeName } from "@/live/store";
import { denied } from "@/session/rights";
import { nodeReference } from "../common";

const PLAN = "/reboots/v1/plan";
const RUN = "/reboots/v1/run";
const POLL_MS = 3000;

const cannotReboot = () => denied("node.reboot", { Collection: "/" });

function Turns({ plan: { Nodes, Skipped } }: { plan: RebootPlan }) {
  const outages = Nodes.flatMap(({ Name, Outages }) =>
    Outages.map(({ Message }) => `${Name}: ${Message}`),
  );
  const order = Nodes.map(({ Name, Reason }) => (Reason ? `${Name} (${Reason})` : Name));
  return (
    <>
      <p>{order.length ? `The order is ${order.join(", ")}.` : "No node would reboot."}</p>
      {outages.length > 0 && (
        <Notice tone="warn" title="Outages">
          {outages.join("\n")}
        </Notice>
      )}
      {Skipped.length > 0 && (
        <Notice tone="warn" title="Skipped">
          {Skipped.map(({ Name, Reason }) => `${Name}: ${Reason}`).join("\n")}
        </Notice>
      )}
    </>
  );
}

const reboot = reportFailure(async (node: string | undefined) => {
  const all = await get<RebootPlan>(PLAN, { query: { node } });
  const needed = node ? all : await get<RebootPlan>(PLAN, { query: { ifNeeded: true } });
  const planOf = (ifNeeded?: string) => (ifNeeded ? needed : all);
  openAction<string>({
    title: node ? `Reboot ${nodeName(node)}` : "Reboot the nodes in turn",
    verb: "Reboot",
    danger: true,
    description:
      "A node first hands over its tasks and replicated volumes. Its standalone containers stop. The first failure ends the run.",
    fields: node
      ? {}
      : { "if-needed": { label: "Only those that need it", kind: "checkbox", initial: "on" } },
    preview: (values) => <Turns plan={planOf(values["if-needed"])} />,
    command: (values) =>
      cli(
        "node reboot",
        node ? nodeReference(node) : "--all",
        Boolean(values["if-needed"]) && "--if-needed",
      ),
    run: async (values) => {
      const { Nodes } = planOf(values["if-needed"]);
      if (!Nodes.length) throw new Error("There is no node to reboot.");
      const Accepted = Nodes.flatMap(({ Outages }) => Outages.map(({ Subject }) => Subject));
      await post(RUN, { Nodes: Nodes.map(({ ID }) => ID), Accepted: [...new Set(Accepted)] });
    },
  });
});

/** For one node, or without one for all. */
export function RebootButton({ node }: { node?: string }) {
  return (
    <Button icon={Power} denied={cannotReboot()} onClick={() => reboot(node)}>
      {node ? "Reboot" : "Reboot nodes"}
    </Button>
  );
}

function cancel({ State, IsCancelled, Left }: RebootRun): void {
  const waits = IsCancelled
    ? `It no longer waits for ${Left[0]}.`
    : "It first waits for a node that is away.";
  openAction({
    title: State === "failed" ? "Dismiss the failed reboot" : "Cancel the reboot",
    verb: State === "failed" ? "Dismiss" : "End the run",
    description:
      State === "failed" ? "This resolves its alert." : `No further node reboots. ${waits}`,
    command: () => cli("node reboot --cancel"),
    run: () => del(RUN).then(() => undefined),
  });
}

/** Shows a run that is under way or has failed. */
export function RebootNotice() {
  const { data: run } = useResource<RebootRun>(cannotReboot() ? undefined : RUN, {
    everyMs: POLL_MS,
    isCached: false,
  });
  if (run?.State !== "running" && run?.State !== "failed") return null;
  const [hasFailed, [node, ...later]] = [run.State === "failed", run.Left];
  const facts = [
    run.Message && capitalize(run.Message),
    run.Done.length > 0 && `Rebooted: ${run.Done.join(", ")}`,
    later.length > 0 &&
      `${hasFailed || run.IsCancelled ? "Left out" : "Next"}: ${later.join(", ")}`,
  ];
  return (
    <Notice
      tone={hasFailed ? "bad" : "busy"}
      title={hasFailed ? `The reboot has stopped at ${node}` : `Rebooting ${node}`}
      actions={
        <Button small onClick={() => cancel(run)}>
          {hasFailed ? "Dismiss" : "Cancel the reboot"}
        </Button>
      }
    >
      {facts.filter(Boolean).join("\n")}
    </Notice>
  );
}

// The dialog that lets a stack survive the loss of a node, as `swarm stack replicate` does.

import { ApiError, get, post } from "@/api/client";
import type { Operation, StackPlan, Step } from "@/api/wire";
import { openAction } from "@/components/action";
import { filledIn } from "@/components/initial";
import { cli, flag } from "@/lib/command";
import { changedValues } from "@/lib/edits";
import { bytes } from "@/lib/format";
import { lines } from "@/lib/pairs";
import { OPERATIONS, VOLUMES } from "../replication/api";
import { describeFate } from "./fates";

const POLL_MS = 1000;
const FAILED_POLLS_MAX = 60;

type Values = Record<"max-loss" | "size", string>;

const FIELDS = {
  "max-loss": {
    label: "Accepted loss",
    placeholder: "30s",
    hint: "The last writes that an automatic fail-over may lose.",
  },
  size: {
    label: "Sizes",
    kind: "lines",
    hint: "One VOLUME=SIZE on each line, in place of the proposed size.",
  },
} as const;

function describeStep({ Action, Volume, Options, UsedBytes, Services }: Step): string {
  const options = Object.entries(Options)
    .map((pair) => pair.join("="))
    .join(", ");
  if (Action === "follow") return `Finish converting ${Volume} (${options}).`;
  if (Action === "update") return `Change ${Volume} to ${options}.`;
  const used = UsedBytes === null ? "" : `, which has ${bytes(UsedBytes)},`;
  return `Convert ${Volume}${used} to ${options}. Two nodes reserve that size. This stops ${Services.join(", ")} while the data is copied.`;
}

async function awaitOperation(id: string): Promise<void> {
  for (let failures = 0; ; await new Promise((resolve) => setTimeout(resolve, POLL_MS))) {
    try {
      const [found] = await get<Operation[]>(OPERATIONS, { query: { id } });
      if (!found) throw new Error("The result is not known any more. See Volumes.");
      if (found.State === "failed")
        throw new Error(`${found.Volumes.join(", ")}: ${found.Message}`);
      if (found.State === "done") return;
      failures = 0;
    } catch (error) {
      const isTemporary = error instanceof ApiError && error.isTemporary;
      if (!isTemporary || ++failures > FAILED_POLLS_MAX) throw error;
    }
  }
}

async function takeStep({ Action, ID, Volume, NodeID, Options }: Step): Promise<void> {
  const body = { Name: Volume, From: NodeID, Options };
  if (Action === "update") await post(`${VOLUMES}/update`, body);
  else if (Action === "follow") await awaitOperation(ID);
  else await awaitOperation((await post<Operation>(`${VOLUMES}/convert`, body)).ID);
}

export async function replicate(
  stack: string,
  asked: Values = { "max-loss": "", size: "" },
): Promise<void> {
  const query = new URLSearchParams({ stack, maxLoss: asked["max-loss"].trim() });
  for (const size of lines(asked.size)) query.append("size", size);
  const plan = await get<StackPlan>(`/applications/v1/replication?${query}`);
  const isReady = (values: Values) =>
    plan.Steps.length > 0 && !Object.keys(changedValues(asked, values)).length;
  openAction({
    title: `Replicate the volumes of ${stack}`,
    verb: (values) => (isReady(values) ? "Replicate" : "Review again"),
    wide: true,
    description: plan.Steps.length
      ? "The volumes change one after the other. If you close this tab earlier, replicate again to resume."
      : "No volume would change.",
    fields: filledIn(FIELDS, asked),
    plan: { Warnings: plan.Obstacles },
    preview: () => (
      <>
        {plan.Steps.map((step) => (
          <p key={step.Volume}>{describeStep(step)}</p>
        ))}
        <div class="field">
          <span class="caption">Afterwards</span>
          {plan.Fates.map((fate) => (
            <span key={fate.Node}>{describeFate(fate)}</span>
          ))}
        </div>
      </>
    ),
    command: (values) =>
      cli(
        "stack replicate",
        flag("max-loss", values["max-loss"].trim()),
        flag("size", lines(values.size)),
        stack,
      ),
    run: async (values) => {
      if (!isReady(values)) return replicate(stack, values).then(() => undefined);
      for (const step of plan.Steps) await takeStep(step);
    },
  });
}

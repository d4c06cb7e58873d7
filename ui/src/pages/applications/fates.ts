// The words for what the loss of a node does to an application. Pure.

import type { Fate } from "@/api/wire";
import type { Status } from "@/components/Badge";
import { capitalize } from "@/lib/format";

export const EFFECTS: Record<Fate["Effect"], Status> = {
  "goes-on": { tone: "good", label: "Goes on" },
  "fails-over": { tone: "plain", label: "Fails over" },
  stops: { tone: "warn", label: "Stops" },
};

export function explain({ Effect, LossSeconds, LostVolumes, Reasons }: Fate): string {
  if (Effect === "goes-on") return "";
  if (Effect === "stops") {
    const remedies = new Set(Reasons.map(({ Remedy }) => `${capitalize(Remedy)}.`));
    return `${capitalize(Reasons.map(({ Text }) => Text).join("; "))}. ${[...remedies].join(" ")}`;
  }
  const losses = LostVolumes.map((name) => `the content of volume ${name}`);
  if (LossSeconds) losses.unshift(`up to ${LossSeconds} s of writes`);
  return `It loses ${losses.join(" and ") || "no data"}.`;
}

export function describeFate(fate: Fate): string {
  return `If ${fate.Node} dies, it ${EFFECTS[fate.Effect].label.toLowerCase()}. ${explain(fate)}`;
}

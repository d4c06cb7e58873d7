// Where the points and marks of a history are on its charts. Pure.

import type { Alert, History as HistoryData } from "@/api/wire";
import { sortBy } from "@/lib/lists";
import { toneOf } from "../alerts/api";

/** The steps of a time span that have values. */
export interface Series<P extends Step>
  extends Pick<HistoryData, "Since" | "Until" | "StepSeconds"> {
  Points: readonly P[];
}

export interface Step {
  Time: number;
}

/** A deployment, a crash, or an alert that lasts until `end`. */
export interface Mark {
  kind: "Deployment" | "Alert" | "Crash";
  tone: "plain" | "warn" | "bad";
  time: number;
  end: number;
  text: string;
}

/** The place of a time, from 0 at the left edge to 100 at the right one. */
export function placeTime({ Since, Until }: Series<Step>, time: number): number {
  return Math.max(0, Math.min(100, (100 * (time - Since)) / (Until - Since)));
}

/** A point stands in the middle of its step. */
export function placePoint(history: Series<Step>, point: Step): number {
  return placeTime(history, point.Time + history.StepSeconds / 2);
}

/** Splits the points where a step has none, so that a line does not bridge an outage. */
export function splitAtGaps<P extends Step>({ Points, StepSeconds }: Series<P>): P[][] {
  const runs: P[][] = [];
  for (const point of Points) {
    const run = runs.at(-1);
    if (run?.at(-1)?.Time === point.Time - StepSeconds) run.push(point);
    else runs.push([point]);
  }
  return runs;
}

/** The deployments, and the alerts of an object such as `node/w1`; the newest first. */
export function listMarks(
  history: HistoryData,
  alerts: readonly Alert[],
  objects: string | readonly string[],
  others: readonly Mark[] = [],
): Mark[] {
  const marks: Mark[] = history.Deployments.map(({ ServiceName, Image, Time }) => ({
    kind: "Deployment",
    tone: "plain",
    time: Time,
    end: Time,
    text: `${ServiceName} (${Image})`,
  }));
  for (const alert of alerts) {
    const time = Date.parse(alert.Since) / 1000;
    const end = alert.ResolvedAt ? Date.parse(alert.ResolvedAt) / 1000 : history.Until;
    if ([objects].flat().includes(alert.Object) && end >= history.Since) {
      marks.push({ kind: "Alert", tone: toneOf(alert), time, end, text: alert.Summary });
    }
  }
  marks.push(...others.filter(({ time }) => time >= history.Since));
  return sortBy(marks, ({ time }) => -time);
}

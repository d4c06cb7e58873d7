import assert from "node:assert/strict";
import { test } from "node:test";
import { listMarks, placeTime, splitAtGaps } from "../src/pages/history/layout";

const HISTORY = {
  Since: 600,
  Until: 1200,
  StepSeconds: 60,
  Points: [600, 660, 840, 960, 1020].map((Time) => ({ Time })),
  Deployments: [{ ServiceName: "web", Image: "web:2", Time: 900 }],
};
const stamp = (time) => (time ? new Date(time * 1000).toISOString() : "");
const alert = (Summary, object, since, end) => ({
  Summary,
  Object: object,
  Severity: "critical",
  Since: stamp(since),
  ResolvedAt: stamp(end),
});

test("a line does not bridge steps without a point", () => {
  const runs = splitAtGaps(HISTORY).map((run) => run.map(({ Time }) => Time));
  assert.deepEqual(runs, [[600, 660], [840], [960, 1020]]);
});

test("times outside of a chart are at its edges", () => {
  assert.deepEqual(
    [0, 750, 5000].map((time) => placeTime(HISTORY, time)),
    [0, 25, 100],
  );
});

test("marks are the deployments and the object's alerts that reach into the chart", () => {
  const alerts = [
    alert("over", "node/w1", 100, 500),
    alert("long", "node/w1", 100, 700),
    alert("active", "node/w1", 1000),
    alert("other", "node/w10", 1000),
  ];
  assert.deepEqual(
    listMarks(HISTORY, alerts, "node/w1").map(({ text, time, end }) => [text, time, end]),
    [
      ["active", 1000, 1200],
      ["web (web:2)", 900, 900],
      ["long", 100, 700],
    ],
  );
});

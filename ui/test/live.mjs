import assert from "node:assert/strict";
import { test } from "node:test";
import { Replica } from "../src/live/replica";
import { currentTasks, quorumOf } from "../src/live/status";
import { pickTiles } from "../src/pages/overview/tiles";
import { pointOf } from "../src/pages/usage/samples";

const task = (State, more) => ({
  State,
  Slot: 1,
  DesiredState: "running",
  UpToDate: true,
  Timestamp: "2030-01-01T00:00:00Z",
  ...more,
});
const FAILED = task("failed", { DesiredState: "shutdown", Err: "exit 3" });

test("old rows stay until a new snapshot is complete", () => {
  const replica = new Replica();
  replica.apply([{ ID: "old" }]);
  replica.takeChanged();
  replica.beginSnapshot();
  replica.apply([{ ID: "a" }, { ID: "b" }], ["b"]);
  assert.equal(replica.takeChanged(), undefined);
  replica.endSnapshot();
  assert.deepEqual([...replica.takeChanged().keys()], ["a"]);
});

test("a failure is current until its slot runs again", () => {
  assert.deepEqual(currentTasks([FAILED, task("ready")]), [task("ready"), FAILED]);
  assert.deepEqual(currentTasks([FAILED, task("running")]), [task("running")]);
  // A successor that was given up while it waited for a migration has nothing to stop.
  const waiting = { ...task("pending"), DesiredState: "shutdown", NodeID: undefined };
  assert.deepEqual(currentTasks([waiting, task("running")]), [task("running")]);
});

test("a manager that is not ready does not count for the quorum", () => {
  const manager = (State) => ({ Status: { State }, ManagerStatus: { Reachability: "reachable" } });
  const nodes = [
    manager("ready"),
    manager("ready"),
    manager("unknown"),
    { Status: { State: "ready" } },
  ];
  assert.deepEqual(quorumOf(nodes), { total: 3, reachable: 2, spare: 0 });
});

test("a full node shows its troubled tasks first", () => {
  assert.deepEqual(pickTiles([task("running"), task("running"), FAILED], 2), [
    FAILED,
    task("running"),
  ]);
});

test("a new task does not count as a burst of CPU", () => {
  const sample = (ID, Time, CPUNanoseconds) => ({ ID, Time, CPUNanoseconds, MemoryBytes: 5 });
  const point = pointOf([sample("a", 12, 2e9), sample("b", 12, 9e9)], [sample("a", 10, 1e9)], 0);
  assert.deepEqual([point.cpu, point.memory], [50, 10]);
});

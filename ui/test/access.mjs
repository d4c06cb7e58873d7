import assert from "node:assert/strict";
import { test } from "node:test";
import { changedValues, toggle } from "../src/lib/edits";
import { durationText, parseDuration, parseSize, sizeText } from "../src/lib/units";
import { RECORDS_MAX, RecordList } from "../src/pages/access/audit/records";
import { quotaChange, quotaFlags, quotaValues } from "../src/pages/access/collections/quota";
import { inTreeOrder, isWithin, parentOf } from "../src/pages/access/rules";

test("sizes and durations are read back exactly", () => {
  for (const size of [0, 1, 1000, 1536, 2 ** 30, 2 ** 40 + 1])
    assert.equal(parseSize(sizeText(size)), size);
  for (const seconds of [0.5, 90, 3600, 129_600, 604_800])
    assert.equal(parseDuration(durationText(seconds)), seconds);
  assert.equal(parseSize(" 1.5 GiB "), 1.5 * 2 ** 30);
  for (const text of ["", "-1", "1X", "1,5G"]) assert.throws(() => parseSize(text), /not a size/);
  assert.deepEqual(
    ["1.5d", "1w", "1m30s", "500ms", ".5h"].map(parseDuration),
    [129_600, 604_800, 90, 0.5, 1800],
  );
  for (const text of ["", "30", "0d", "1y", "-1h", "1h30", "1 h"])
    assert.throws(() => parseDuration(text), /not a duration/);
});

test("an edit has only what was changed", () => {
  const changed = changedValues({ name: "a", admin: "on" }, { name: "a", admin: "" });
  assert.deepEqual(changed, { admin: "" });
  assert.deepEqual(
    [toggle("admin", changed.admin), toggle("x", undefined)],
    [["--admin=false"], []],
  );
});

test("an empty limit is lifted, and zero is a limit", () => {
  const before = quotaValues({ NanoCPUs: 1.5e9, Ports: 0 });
  const changed = changedValues(before, { ...before, "quota-cpu": "", "quota-tasks": "0" });
  assert.deepEqual(quotaChange(changed), { NanoCPUs: -1, Tasks: 0 });
  assert.deepEqual(quotaFlags(changed), ["--quota-cpu", "none", "--quota-tasks", "0"]);
  assert.throws(() => quotaChange({ "quota-tasks": "many" }), /Tasks/);
  assert.throws(() => quotaChange({ "quota-tasks": "1.5" }), /not a whole number/);
});

test("collections form a tree", () => {
  assert.deepEqual(["/a/b", "/a", "/"].map(parentOf), ["/a", "/", "/"]);
  assert.deepEqual(
    ["/a", "/a/b", "/ab"].map((path) => isWithin(path, "/a")),
    [true, true, false],
  );
  assert.deepEqual(inTreeOrder(["/a-b", "/a/b", "/", "/a"], String), ["/", "/a", "/a/b", "/a-b"]);
});

test("the result of a request replaces its start, even if it is filtered out", () => {
  const record = (ID, Result) => ({ ID, Result, Action: "stack.deploy" });
  const list = new RecordList(({ Result }) => Result === "running");
  for (const line of [record("a", "running"), record("b", "running"), record("a", "ok")])
    list.add(line);
  assert.deepEqual(list.trimmed(), [record("b", "running")]);
});

test("the audit list keeps the newest records, and says so", () => {
  const list = new RecordList(() => true);
  for (let i = 0; i <= RECORDS_MAX; i++) list.add({ ID: `${i}`, Action: "user.create" });
  const records = list.trimmed();
  assert.deepEqual(
    [records[0].ID, records.at(-1).ID, list.isTruncated],
    [`${RECORDS_MAX}`, "1", true],
  );
});

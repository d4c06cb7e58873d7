import assert from "node:assert/strict";
import { test } from "node:test";
import { LINES_MAX, merged, newerThan } from "../src/pages/logs/buffer";
import { logParser, stripEscapes } from "../src/pages/logs/parse";

const TIME = "2030-01-01T00:00:00.000000001Z";
const RECORD = `${TIME} com.docker.swarm.node.id=n,com.docker.swarm.task.id=t1 \x1b[1mé b\r\n`;
const LINE = { time: TIME, task: "t1", text: "é b", isError: false };

function frame(stream, text) {
  const header = Buffer.from([stream, 0, 0, 0, 0, 0, 0, 0]);
  header.writeUInt32BE(Buffer.byteLength(text), 4);
  return Buffer.concat([header, Buffer.from(text)]);
}

test("a stream may be cut anywhere", () => {
  const framed = Buffer.concat([frame(1, RECORD), frame(2, `${TIME}  alone\n`)]);
  const cases = [
    [true, framed, [LINE, { time: TIME, task: "", text: "alone", isError: true }]],
    [false, Buffer.from(RECORD + RECORD), [LINE, LINE]],
  ];
  for (const [isFramed, data, expected] of cases) {
    for (let cut = 0; cut <= data.length; cut++) {
      const parse = logParser(isFramed);
      assert.deepEqual([data.subarray(0, cut), data.subarray(cut)].flatMap(parse), expected);
    }
  }
});

test("the buffer keeps the newest lines in order", () => {
  const line = (n, task = "a") => ({ time: `${n}`.padStart(9, "0"), task });
  const full = Array.from({ length: LINES_MAX }, (_, i) => line(2 * i));
  const lines = merged(full, [line(3, "b")]);
  assert.deepEqual(
    [lines.length, ...lines.slice(0, 3)],
    [LINES_MAX, line(2), line(3, "b"), line(4)],
  );
  const repeated = [line(4), line(3, "b"), line(5, "b"), line(1, "c")];
  assert.deepEqual(repeated.filter(newerThan(lines)), [line(5, "b"), line(1, "c")]);
});

test("links, titles and character sets leave only their text", () => {
  const link = (end) => `see \x1b]8;;https://a.test/x${end}the docs\x1b]8;;${end} now`;
  assert.equal(stripEscapes(link("\x1b\\")), "see the docs now");
  assert.equal(stripEscapes(link("\x07")), "see the docs now");
  assert.equal(stripEscapes("\x1b]0;title\x07\x1b(B\x1b[mok ]8;;"), "ok ]8;;");
});

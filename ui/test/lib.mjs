import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { decodeText, encodeText } from "../src/lib/base64";
import { cli, flag, nameFields } from "../src/lib/command";
import { planDiff, specDiff } from "../src/lib/diff";
import { bytes, relativeTime, shortImage } from "../src/lib/format";
import { matcher, sortBy, visibleRange } from "../src/lib/lists";
import { hashPassword } from "../src/lib/shacrypt";
import { matchPath, path } from "../src/router/match";
import { isAllowed } from "../src/session/permissions";
import rights from "./rights.json" with { type: "json" };

test("a shell reads the words of a command back", () => {
  const words = ["plain", "", "a b", "it's", "$HOME `id`", "two\nlines", "*", "é;", "~"];
  const line = cli("x", words, false, undefined, flag("empty", ""), flag("n", ["1", "2"]));
  const output = execFileSync("sh", ["-c", `swarm() { printf '%s\\0' "$@"; }; ${line}`]);
  assert.deepEqual(`${output}`.split("\0"), ["x", ...words, "--n", "1", "--n", "2", ""]);
});

test("a name stays one segment of a path", () => {
  const name = "a/b?c#d%";
  assert.deepEqual(matchPath("/services/:name", path`/services/${name}`), { name });
  assert.deepEqual(matchPath("/images/*name", "/images/a/b"), { name: "a/b" });
  assert.deepEqual(matchPath("/services/:name", "/services/100%"), { name: "100%" });
  assert.equal(matchPath("/services/:name", "/services/a/b"), undefined);
});

// A test in Python holds the manager to the same table.
test("a grant holds where it does for the manager", () => {
  for (const [action, allowed] of Object.entries(rights.Allowed)) {
    const found = rights.Places.map((place) => isAllowed(rights, action, place ?? undefined));
    assert.deepEqual(found, allowed, action);
  }
});

test("lists are searched by words, and sorted by the values of numbers", () => {
  assert.deepEqual(["Shop_web", "shop_db"].filter(matcher(" WEB shop")), ["Shop_web"]);
  assert.deepEqual(sortBy(["web.10", "web.2"], String), ["web.2", "web.10"]);
  assert.deepEqual(visibleRange(1000, 20, 2000, 400, 0), [100, 120]);
  assert.deepEqual(visibleRange(5, 20, 2000, 400, 0), [5, 5]);
});

test("formats", () => {
  assert.deepEqual([0, 1023, 1536, 2 ** 30].map(bytes), ["0 B", "1023 B", "1.5 KiB", "1 GiB"]);
  assert.deepEqual(
    [0, 7_200_000].map((ms) => relativeTime(ms, 60_000)),
    ["1 minute ago", "in 2 hours"],
  );
  assert.deepEqual(["a:1@sha256:ab", "h:5000/a@sha256:ab"].map(shortImage), [
    "a:1",
    "h:5000/a@sha256:ab",
  ]);
});

test("only UTF-8 is decoded as text", () => {
  assert.equal(decodeText(encodeText("\ufeffé€\r\n")), "\ufeffé€\r\n");
  assert.equal(decodeText("/w=="), undefined);
});

test("a difference has only what has changed", () => {
  const before = { Spec: { Env: ["A=1", "B=1"], Args: ["a", "b"], Image: "x" } };
  const after = { Spec: { Env: ["B=1", "A=2"], Args: ["b", "a"], Image: "x" } };
  assert.deepEqual(specDiff(before, after), [
    '- Spec.Args: ["a","b"]',
    '+ Spec.Args: ["b","a"]',
    "- Spec.Env: A=1",
    "+ Spec.Env: A=2",
  ]);
  const plan = [
    'A.B: "x becomes y" becomes 2',
    "A.C: 1 is added",
    "  -old is added",
    "Data: changed",
  ];
  assert.deepEqual(plan.flatMap(planDiff), [
    '- A.B: "x becomes y"',
    "+ A.B: 2",
    "+ A.C: 1",
    "-old is added",
    "Data: changed",
  ]);
});

test("errors name fields instead of flags, except in commands", () => {
  const fields = { to: { label: "Target" } };
  assert.equal(
    nameFields("name it with --to, or add --force; run swarm volume restore --to x", fields),
    "name it with “Target”, or add --force; run swarm volume restore --to x",
  );
});

test("password hashes are those of SHA-crypt", async () => {
  // The first is the specification's example.
  assert.equal(
    await hashPassword("Hello world!", "saltstring"),
    "$6$saltstring$svn8UoSVapNtMuq1ukKS4tPQd8iKwSMHWjl/O817G3uBnIFNjnQJuesI68u4OTLiBFdcbYEdFCoEOfaS35inz1",
  );
  assert.equal(
    await hashPassword("é:".repeat(30), "0123456789abcdef"),
    "$6$0123456789abcdef$ZG4mSzFB7uxWaWgmttfqlZSU..rCoNhvBxQVR5fIAMY9mrhuxlQh8LeNDNAmyr5CvGtL1Pnyf8Co6nEUnMf65.",
  );
});

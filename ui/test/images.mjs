import assert from "node:assert/strict";
import { test } from "node:test";
import { hasHost, isAttachment, repositoryOf, signatureTag } from "../src/pages/images/names";
import { bodyOf, flagsOf, parseRule, valuesOf } from "../src/pages/images/repositories/settings";
import {
  countsOf,
  databaseWarnings,
  isAtLeast,
  merged,
} from "../src/pages/images/scanning/findings";

const DIGEST = `sha256:${"a".repeat(64)}`;

test("names of images are taken apart", () => {
  const names = [
    "web:1",
    "acme/web:1.2",
    "localhost/web",
    "m1:8443/web:1",
    `ghcr.io/a/b:1@${DIGEST}`,
  ];
  assert.deepEqual(names.map(hasHost), [false, false, true, true, true]);
  assert.deepEqual(names.map(repositoryOf), [
    "web",
    "acme/web",
    "localhost/web",
    "m1:8443/web",
    "ghcr.io/a/b",
  ]);
  assert.deepEqual([`web:${signatureTag(DIGEST)}`, "web:sha256-1"].map(isAttachment), [
    true,
    false,
  ]);
});

test("a repository's settings pass through its form unchanged", () => {
  const settings = {
    Description: "",
    Collection: "/Shared/shop",
    Public: false,
    ScanOnPush: true,
    ImmutableTags: ["v*", "stable"],
    Retention: [{ Pattern: "pr-*", KeepLast: 0, KeepSeconds: 5400 }],
    UntaggedSeconds: 86_400,
    QuotaBytes: 1_000_000,
  };
  assert.deepEqual(bodyOf(valuesOf(settings)), settings);
  assert.deepEqual(flagsOf({ keep: "", untagged: "" }), [
    "--keep",
    "none",
    "--keep-untagged",
    "forever",
  ]);
  assert.throws(() => parseRule("tag=v*,last=1"), /not a rule/);
});

test("a finding in several layers is one row", () => {
  const row = (Layer, Severity, image) => ({
    Finding: { ID: "CVE-1", Layer, Severity },
    Services: [],
    Images: [image],
  });
  const rows = merged([row("a", "low", "y"), row("b", "low", "x"), row("c", "critical", "z")]);
  const findings = rows.map(({ Finding }) => Finding);
  assert.deepEqual(
    rows.map(({ Images }) => Images),
    [["x", "y"], ["z"]],
  );
  assert.deepEqual(countsOf(findings), [
    ["critical", 1],
    ["low", 1],
  ]);
  assert.deepEqual(
    findings.map((finding) => isAtLeast(finding, "high")),
    [false, true],
  );
});

test("missing and old advisories are warned of", () => {
  const counts = [null, 86_400, 8 * 86_400].map(
    (AgeSeconds) => databaseWarnings({ AgeSeconds, Error: "" }).length,
  );
  assert.deepEqual(counts, [1, 0, 1]);
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { applyAnswers } from "../src/pages/applications/answers";
import { BLANK, composeImage, suggestName } from "../src/pages/applications/application";
import { addRouteLabel, listServices } from "../src/pages/applications/composetext";
import { listEntries } from "../src/pages/stacks/entries";

const add = (service) =>
  addRouteLabel(`services:\n  db: {image: db}\n  web:${service}`, "web", "a.test:80").split(
    "  web:",
  )[1];
const LABEL = 'swarm.route: "a.test:80"';

test("a route joins whatever the service has", () => {
  const cases = [
    [
      " # ours\n    image: w\n",
      ` # ours\n    deploy:\n      labels:\n        ${LABEL}\n    image: w\n`,
    ],
    [
      "\n    deploy:\n     replicas: 2",
      `\n    deploy:\n     labels:\n       ${LABEL}\n     replicas: 2`,
    ],
    [
      "\n    deploy:\n      labels:\n      - a=b",
      '\n    deploy:\n      labels:\n      - "swarm.route=a.test:80"\n      - a=b',
    ],
    [" {image: w}", ` {deploy: {labels: {${LABEL}}}, image: w}`],
    [" {deploy: {labels: [a]}}", ' {deploy: {labels: ["swarm.route=a.test:80", a]}}'],
    [
      " {deploy: {labels: {swarm.route: b}}}",
      ' {deploy: {labels: {swarm.route.main: "a.test:80", swarm.route: b}}}',
    ],
  ];
  for (const [before, after] of cases) assert.equal(add(before), after);
});

test("a route is not added where it would change other settings", () => {
  for (const service of [
    " *base",
    " &base {image: w}",
    "\n    <<: *base",
    " {deploy: *shared}",
    "",
  ])
    assert.throws(() => add(service), /under deploy.labels/);
});

test("the services of an unfinished file are listed", () => {
  assert.deepEqual(listServices('# x\n---\nservices:\n  "a": {}\n  b:\n    image: [\n'), [
    "a",
    "b",
  ]);
  assert.deepEqual(listServices(""), []);
});

test("a name is suggested by the last part of an address", () => {
  const addresses = [
    "https://a.test/acme/Shop.git/",
    "git@a.test:shop.git",
    "git@a.test:acme/shop",
    "shop:1.2",
    "a.test:5000/shop:1@sha256:00",
  ];
  assert.deepEqual(new Set(addresses.map(suggestName)), new Set(["shop"]));
});

test("what a user has typed stays text in an image's compose file", () => {
  const text = composeImage({ ...BLANK, image: 'a"\n  $B' }, [], "");
  assert.equal(text, 'services:\n  app:\n    image: "a\\"\\n  $$B"\n');
});

test("the answers to a review become variables, secrets and files", () => {
  const Variables = ["TITLE", "DB_PASSWORD", "SALT", "API_KEY"].map((Name) => ({ Name }));
  const apply = (answers) =>
    applyAnswers({ ...BLANK, variables: "A=1" }, { Variables, Files: ["a.yml", "b.yml"] }, answers);
  assert.deepEqual(apply({ file: "a.yml", service: "", "value TITLE": "" }), {});
  assert.deepEqual(apply({ file: "c.yml" }), { files: "c.yml" });
  assert.deepEqual(
    apply({
      "value TITLE": '"$5" #1',
      "value DB_PASSWORD": "x",
      "kind SALT": "random",
      "skip b.yml": "on",
    }),
    {
      variables: 'A=1\nTITLE="\\"\\$5\\" #1"',
      secrets: [
        { name: "DB_PASSWORD", value: "x" },
        { name: "SALT", value: "" },
      ],
      files: "a.yml",
    },
  );
});

test("a state that a deployment has found is listed as older than the deployment", () => {
  const at = (second) => `2027-01-05T08:00:${second}Z`;
  const deployments = [{ ID: 2, Revision: 3, Outcome: "failed", StartedAt: at(10) }];
  const revisions = [4, 3, 2].map((Revision) => ({ Revision, CreatedAt: at(20) }));
  const keys = listEntries(deployments, revisions).map(({ key }) => key);
  assert.deepEqual(keys, ["revision=4", "id=2", "revision=2"]);
});

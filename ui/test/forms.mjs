import assert from "node:assert/strict";
import { test } from "node:test";
import { containerSpec, withTag } from "../src/pages/containers/spec";
import { edited, envChange, started, stopped } from "../src/pages/services/specs";

test("a stopped service starts with its former replicas", () => {
  for (const Mode of [{ Replicated: { Replicas: 3 } }, { Global: {} }]) {
    const spec = { Labels: { a: "b" }, Mode };
    assert.deepEqual(started(stopped(stopped(spec))), spec);
  }
});

test("an edit keeps the variables that somebody else has set meanwhile", () => {
  const spec = { TaskTemplate: { ContainerSpec: { Image: "a", Env: ["A=1", "B=1", "C=1"] } } };
  const { ContainerSpec } = edited(
    spec,
    undefined,
    envChange(["A=1", "B=1"], ["B=2"]),
  ).TaskTemplate;
  assert.deepEqual(ContainerSpec, { Image: "a", Env: ["C=1", "B=2"] });
});

test("a container's ports and image", () => {
  const form = { image: "a", command: "", volumes: "", env: "", restart: "" };
  const { PortBindings } = containerSpec({ ...form, ports: "1:80, 2:80 53:53/udp" }).HostConfig;
  assert.deepEqual(PortBindings, {
    "80/tcp": [{ HostPort: "1" }, { HostPort: "2" }],
    "53/udp": [{ HostPort: "53" }],
  });
  assert.throws(() => containerSpec({ ...form, ports: "http" }), /Invalid port http/);
  assert.deepEqual(["h:5000/a", "a:1"].map(withTag), ["h:5000/a:latest", "a:1"]);
});

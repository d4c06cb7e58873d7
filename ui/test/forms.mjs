import assert from "node:assert/strict";
import { test } from "node:test";
import { containerSpec, withTag } from "../src/pages/containers/spec";
import { contentFields, readContent } from "../src/pages/files/content";
import { buildDnsChange, formatDnsCommand } from "../src/pages/proxy/dns";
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

test("DNS settings send what has changed, and no credential is in the command or an error", () => {
  const changed = { "dns-name": "", "dns-credentials": 'auth_token = "a b"\nzone=example.com' };
  assert.deepEqual(JSON.parse(JSON.stringify(buildDnsChange(changed))), {
    Names: [],
    Credentials: { auth_token: "a b", zone: "example.com" },
  });
  assert.equal(
    formatDnsCommand(changed),
    "swarm proxy enable --dns-name '' --dns-credentials FILE",
  );
  assert.throws(() => buildDnsChange({ "dns-credentials": "hunter2" }), {
    message: 'Credentials: write line 1 as in auth_token = "…".',
  });
});

test("a text area keeps CRLF, and is not offered for content that it would damage", () => {
  assert.equal(atob(readContent({ content: "a\nb" }, btoa("x\r\ny"))), "a\r\nb");
  for (const content of ["x\r\ny\n", "x\ry", "\xff"])
    assert.deepEqual(Object.keys(contentFields(btoa(content))), ["file"]);
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { changeRoutes, checkRoute } from "../src/pages/proxy/labels";
import { changeLimits, readLimits } from "../src/pages/services/limits";
import { changePorts, comparePorts } from "../src/pages/services/ports";
import { withDefaultOrder } from "../src/pages/services/specs";

test("a route is replaced in whichever label has it", () => {
  const labels = {
    other: "a.test:1",
    "swarm.route": "b.test:80, hsts",
    "swarm.route.x": "A.test.:80/api/,sticky c.test:1",
  };
  assert.deepEqual(changeRoutes(labels, { add: "a.test/api:81" }), {
    other: "a.test:1",
    "swarm.route": "b.test:80,hsts a.test/api:81",
    "swarm.route.x": "c.test:1",
  });
  assert.deepEqual(Object.keys(changeRoutes(labels, { remove: "b.test" })), [
    "other",
    "swarm.route.x",
  ]);
});

test("a form gives one route", () => {
  assert.equal(
    checkRoute(" https://a.test/x/ ", "80", "hsts\r\nrate=1/s"),
    "a.test/x:80,hsts,rate=1/s",
  );
  for (const address of ["a.test:80", "a.test b.test", "a.test,http"])
    assert.throws(() => checkRoute(address, "80"), /not a host name/);
  assert.throws(() => checkRoute("a.test", "80", "b.test:80"), /each option/);
});

test("limits that a form does not change stay", () => {
  const spec = {
    TaskTemplate: { Resources: { Limits: { MemoryBytes: 1 << 29, NanoCPUs: 1e9, Pids: 9 } } },
  };
  assert.deepEqual(Object.values(readLimits(spec)), ["1", "512M", "", ""]);
  assert.deepEqual(
    changeLimits(spec, { "limit-cpu": "", "reserve-cpu": "0.07" }).TaskTemplate.Resources,
    {
      Limits: { MemoryBytes: 1 << 29, NanoCPUs: 0, Pids: 9 },
      Reservations: { NanoCPUs: 70_000_000 },
    },
  );
  assert.throws(() => changeLimits(spec, { "limit-memory": "much" }), /not a size/);
});

test("ports that a form does not change stay", () => {
  const named = { Name: "web", TargetPort: 80, PublishedPort: 8080 };
  const [old, theirs] = [{ TargetPort: 1 }, { TargetPort: 2 }];
  const spec = { EndpointSpec: { Mode: "vip", Ports: [named, old, theirs] } };
  const added = { PublishedPort: 53, TargetPort: 53, Protocol: "udp", PublishMode: "host" };
  assert.deepEqual(changePorts(spec, comparePorts([named, old], "8080:80/tcp\n53:53/UDP host")), {
    EndpointSpec: { Mode: "vip", Ports: [named, theirs, added] },
  });
  for (const line of ["0", "70000:80", "80:", "http"])
    assert.throws(() => changePorts(spec, comparePorts([], line)), /not a port/);
});

test("a routed service keeps start-first when it gets a reservation", () => {
  const routed = { Labels: { "swarm.route": "a.test:80" }, TaskTemplate: {} };
  const reserved = changeLimits(routed, { "reserve-memory": "1G" });
  const count = (spec, former) => Object.keys(withDefaultOrder(spec, former).Labels).length;
  assert.equal(count(reserved, routed), 3);
  assert.equal(count(reserved, { ...reserved, Labels: {} }), 3);
  assert.equal(count(reserved, reserved), 1);
  assert.equal(count({ ...reserved, UpdateConfig: { Order: "stop-first" } }, routed), 1);
});

"""Every route of real daemons, for callers with few or no rights, on a follower and beyond it."""

import json
import re
import subprocess
import sys
import time
from pathlib import Path

import pytest

from engine.gate.route import Audience, Place
from engine.gate.targets import Scope
from engine.interfaces.principal import PRINCIPAL_HEADER, Principal, Voucher, header_of
from engine.server.app import ROUTES
from tests.support.scansamples import load_advisories

pytestmark = pytest.mark.long

RESTRICTED = Path(__file__).with_name("restricted")
AUTHORIZED = [route for route in ROUTES if route.audience is Audience.AUTHORIZED]
STATE = ("/services", "/networks", "/secrets", "/configs", "/clients/v1", "/swarm")
OF_NODE = ("/containers/json?all=1", "/images/json", "/volumes", "/networks")


class World:
    """A cluster with a `hidden` and a `public` object of each kind. m1 leads, and m2 is asked."""

    def __init__(self, cluster, rootfs):
        self.cluster = cluster
        cluster.docker("m1", "swarm", "update", "--dispatcher-heartbeat", "20s")
        for word in ("hidden", "public"):
            for host in ("m2", "w1"):
                cluster.docker(host, "import", "--message", word, str(rootfs), f"{word}-image:1")
            cluster.docker("m1", "network", "create", "-d", "overlay", f"{word}-network")
            for kind in ("secret", "config"):
                cluster.swarm("m1", kind, "create", f"{word}-{kind}", "-", data=word)
            cluster.docker("m2", "volume", "create", f"{word}-volume")
            idle = (f"{word}-image:1", "sleep", "1000")
            cluster.docker("m2", "run", "-d", "--name", f"{word}-container", *idle)
            on_worker = ("--constraint", "node.hostname==w1", "--network", f"{word}-network")
            service = ("--name", f"{word}-service", "--no-resolve-image", "-d", *on_worker)
            cluster.docker("m1", "service", "create", *service, *idle)
        for name in ("nobody", "late", "blind", "viewer", "admin", "hidden-client"):
            cluster.swarm("m1", "client", "create", name, "-o", str(cluster.lab.data / name))

    def task(self, word):
        """Return the running task of a service, or None."""
        found = self.cluster.api("m1", "GET", "/tasks")
        image = f"{word}-image:1"
        running = (task for task in found if task["Status"]["State"] == "running")
        return next((t for t in running if t["Spec"]["ContainerSpec"]["Image"] == image), None)

    def ask(self, client, requests, manager="m2"):
        """Send requests from the worker's host; return the status and the text of each response."""
        walker = (sys.executable, "-I", RESTRICTED / "walker.py", manager)
        done = subprocess.run(
            self.cluster.host("w1").enter([*map(str, walker), str(self.cluster.lab.data / client)]),
            input=json.dumps(requests),
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return [tuple(result) for result in json.loads(done.stdout)]

    def get(self, client, *paths):
        """Send GET requests."""
        return self.ask(client, [("GET", path, None, {}) for path in paths])

    def request_for(self, route):
        """Return a request that would work for an administrator, on hidden objects."""
        task = self.task("hidden")
        remote = task["Status"]["ContainerStatus"]["ContainerID"]
        names = {
            "container": remote if route.place is Place.TASK_NODE else "hidden-container",
            "image": "hidden-image:1",
            "node": "w1",
            "task": task["ID"],
            "collection": "%2FShared",
        }
        name = names.get(route.resource.kind, f"hidden-{route.resource.kind}")
        if route.path.startswith("/exec/"):
            made = self.cluster.api("m2", "POST", f"/containers/{remote}/exec", {"Cmd": ["true"]})
            name = made["Id"]
        path = re.sub(r"\{\w+\}", name, route.pattern)
        query = (
            "force=1&version=1&stdout=1&path=/&port=80&host=x&names=hidden-image:1&repo=new"
            f"&container=hidden-container&service=hidden-service&until={int(time.time())}"
        )
        body = {
            "Name": "new",
            **({"Driver": "overlay"} if route.resource.kind == "network" else {}),
            "Image": "hidden-image:1",
            "Cmd": ["touch", "/new"],
            "Container": "hidden-container",
            "Data": "eA==",
            "TaskTemplate": {"ContainerSpec": {"Image": "hidden-image:1"}},
        }
        return route.method, f"/v1.47{path}?{query}", None if route.is_read else body, {}

    def state(self):
        """Return all that a request could change."""
        api = self.cluster.api
        found = [api("m1", "GET", path) for path in STATE]
        found.append({name: node["Spec"] for name, node in self.cluster.nodes("m1").items()})
        for host in ("m2", "w1"):
            containers, *others = (api(host, "GET", path) for path in OF_NODE)
            found += [[(row["Id"], row["Names"], row["State"]) for row in containers]]
            found += others
            found += [api(host, "GET", f"/containers/{row['Id']}/changes") for row in containers]
        return found


@pytest.fixture(scope="module")
def world(make_cluster, rootfs, eventually):
    """Start daemons with the policy in `restricted`."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(RESTRICTED))
        cluster = make_cluster("gate", 2, 1, is_formed=True)
    made = World(cluster, rootfs)
    eventually(lambda: made.task("hidden") and made.task("public"))
    assert cluster.nodes("m1")["m1"]["ManagerStatus"]["Leader"]
    return made


def walk(world, client, routes):
    """Ask for each route, assert that nothing has changed, and pair the routes with the results."""
    requests = [world.request_for(route) for route in routes]
    before = world.state()
    results = world.ask(client, requests)
    assert world.state() == before
    return list(zip(routes, results, strict=True))


def denial(client, route):
    """Return the response to a caller without the route's action."""
    message = f"access denied: {client} lacks the permission {route.action}"
    errors = {"errors": [{"code": "DENIED", "message": message}]} if route.is_registry else {}
    text = json.dumps({**errors, "message": message}, separators=(",", ":"))
    return 403, "" if route.method == "HEAD" else text


@pytest.mark.capability("the request gate")
def test_a_caller_without_rights_gets_no_data_and_changes_nothing(world):
    """Each response is the denial and nothing else, and each is in the audit log."""
    assert len(AUTHORIZED) > 110
    for route, result in walk(world, "nobody", AUTHORIZED):
        assert result == denial("nobody", route), route.path
    shown = world.cluster.swarm("m1", "audit", "--user", "nobody", "--format", "json").stdout
    records = [json.loads(line) for line in shown.splitlines()]
    assert [(record["Action"], record["Result"]) for record in records] == [
        (route.action, "denied") for route in AUTHORIZED
    ]


def test_the_leader_and_the_tasks_node_know_the_caller_and_deny_it_themselves(world):
    """The follower allows everything here, so the denial comes from where the request went."""
    passed_on = [route for route in AUTHORIZED if route.place is not Place.HERE]
    assert {route.place for route in passed_on} == {Place.LEADER, Place.TASK_NODE}
    for route, result in walk(world, "late", passed_on):
        assert result == denial("late", route), route.path


def test_having_an_action_is_not_enough_without_the_object(world):
    """Named objects look absent, and everything else is denied."""
    for route, (status, text) in walk(world, "blind", AUTHORIZED):
        assert status == (404 if route.resource.scope is Scope.EXISTING else 403), route.path
        if route.method != "HEAD":
            body = json.loads(text)
            assert set(body) == ({"errors", "message"} if route.is_registry else {"message"})
            assert re.match(r"No such \w+: |access denied: ", body["message"]), (route.path, text)


def test_lists_streams_and_reports_show_only_visible_objects(world):
    """An administrator's response names the hidden objects wherever it names the public ones."""
    load_advisories(world.cluster)
    listing = [route for route in AUTHORIZED if route.resource.scope is Scope.LISTED]
    query = f"all=1&since=1&until={int(time.time())}&verbose=1"
    extra = {"/doctor/v1/placement": "&node=w1", "/doctor/v1/simulation": "&kill=w1"}
    extra["/logs/v1/tasks"] = "&service=hidden-service"
    named = {
        "/applications/v1/progress",
        "/applications/v1/survival",
        "/applications/v1/replication",
        "/templates/v1",
        "/templates/v1/project",
    }
    paths = [f"{r.path}?{query}{extra.get(r.path, '')}" for r in listing if r.path not in named]
    hidden = world.task("hidden")["ServiceID"]
    paths += (f"/applications/v1/{name}?service={hidden}" for name in ("progress", "survival"))
    paths += ["/networks/bridge", "/swarm"]
    seen = dict(zip(paths, world.get("viewer", *paths), strict=True))
    everything = dict(zip(paths, world.get("admin", *paths), strict=True))
    with_objects = [path for path in paths if "hidden" in everything[path][1]]
    assert len(with_objects) >= 15
    for path, (status, text) in seen.items():
        assert status == 200, (path, text)
        assert "hidden" not in text, path
        if "/doctor/v1/cluster" not in path:  # One finding names both networks.
            assert ("public" in text) == ("public" in everything[path][1]), path
    assert "SWMTKN" in everything["/swarm"][1]
    assert "SWMTKN" not in seen["/swarm"][1]


def test_a_hidden_object_cannot_be_told_from_a_missing_one(world):
    """Also through a filter, and for a container on another node."""
    remote = world.task("hidden")["Status"]["ContainerStatus"]["ContainerID"]
    cases = {
        "/services/%s": "hidden-service",
        "/secrets/%s": "hidden-secret",
        "/containers/%s/json": remote,
        '/tasks?filters={"service":["%s"]}': "hidden-service",
        '/images/json?filters={"before":["%s"]}': "hidden-image:1",
    }
    for path, name in cases.items():
        hidden, missing = world.get("viewer", path % name, path % "absent")
        assert hidden == (404, missing[1].replace("absent", name)), path
    visible = world.task("public")["Status"]["ContainerStatus"]["ContainerID"]
    assert world.get("viewer", f"/containers/{visible[:12]}/json")[0][0] == 200
    ((status, text),) = world.ask("viewer", [("POST", f"/containers/{visible}/exec", {}, {})])
    assert status == 403
    assert "lacks the permission container.exec on container" in text


def test_only_a_manager_can_name_another_caller(world):
    """A client's own header is rejected, whatever it says about forwarding."""
    claim = header_of(Voucher(Principal("local", "0", "root"), "m1"))
    forged = {PRINCIPAL_HEADER: claim, "Swarm-Forwarded-By": "m1"}
    paths = ("/services", "/join/v1/root")
    for status, text in world.ask("nobody", [("GET", path, None, forged) for path in paths]):
        assert status == 403
        assert "only a manager may send the header" in text


def test_a_client_cannot_use_the_routes_of_nodes(world):
    """With or without an API version in the path."""
    node_id = world.cluster.nodes("m1")["w1"]["ID"]
    requests = [
        (route.method, f"{version}{route.path}?id={node_id}", {}, {})
        for route in ROUTES
        if route.audience is Audience.OWN_NODE
        for version in ("", "/v1.47")
    ]
    assert [status for status, _ in world.ask("nobody", requests)] == [403] * 4

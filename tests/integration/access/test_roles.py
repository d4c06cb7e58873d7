"""Every route with every built-in role, on own and on foreign objects, through a follower.

The roles are on `/Shared/own`. Nobody has anything on `/Shared/foreign`, whose objects all have
that word in their names. m1 leads and is foreign, m2 is asked, and w1 is own and runs the tasks.
"""

import contextlib
import hashlib
import http.client
import json
import re
import time
from urllib.parse import quote

import msgspec
import pytest

from engine.gate.route import Audience, Place
from engine.gate.targets import Scope
from engine.server.app import ROUTES
from gotext.timestamps import rfc3339
from lab.engine import EngineRefusedError
from manager.access.actions import ADMIN_ONLY, GRANTABLE
from proto.deployments.projects import WireStoredProject
from proto.levels import FEATURE_LEVEL
from proto.parsing.names import NAMESPACE_LABEL
from tests.integration.access.teams import IMAGE, cluster_with_teams, grant
from tests.integration.cluster.conftest import _eventually as eventually
from tests.support.bundles import Bundle
from tests.support.scansamples import load_advisories

pytestmark = pytest.mark.integration

# What the manual says of the roles, written down apart from `manager.access.actions`.
INSIDE = {
    f"container.{verb}"
    for verb in ("exec", "copy-from", "copy-to", "export", "commit", "port-forward")
}
CONTROL = INSIDE | {"service.trace", "network.diagnose", "node.update", "node.remove"}
CONTROL |= {
    f"{kind}.{verb}" for kind in ("collection", "grant") for verb in ("create", "update", "remove")
}
NOT_VIEWING = CONTROL | {"container.attach", "image.save", "repo.push", "repo.update"}
RUN = "/runs/v1/services/{id}"  # It also takes container.exec.
ROLES = {
    "view-only": lambda route: (
        route.action in {"container.wait", "vuln.inspect"}
        or (route.is_read and route.action not in NOT_VIEWING)
    ),
    "restricted-control": lambda route: route.action not in CONTROL and route.path != RUN,
    "scheduler": lambda route: route.action == "node.inspect",
    "full-control": lambda _route: True,
}
STREAMING = (
    "/wait",
    "/attach",
    "/attach/ws",
    "/connect",
    "/start",
    "/stats",
    "/grpc",
    "/session",
    "/build/v1",
)
GRANTED = [route for route in ROUTES if route.action in GRANTABLE]
# Validation and conversion store nothing, so they have no collection.
ON_OBJECTS = [
    route
    for route in GRANTED
    if route.resource.scope in {Scope.EXISTING, Scope.NEW}
    and not route.action.endswith(".validate")
    and not route.path.endswith("/convert")
]
BLOB = f"sha256:{hashlib.sha256(b'{}').hexdigest()}"
PARAMETERS = {"revision": "1", "reference": "1", "digest": BLOB, "webhook": "1"}
ARTIFACT = {
    "schemaVersion": 2,
    "mediaType": "application/vnd.oci.image.manifest.v1+json",
    "artifactType": "application/vnd.example.note",
    "config": {"mediaType": "application/vnd.oci.empty.v1+json", "digest": BLOB, "size": 2},
    "layers": [],
}
STACK_BODIES = {"variables": {}, "follow": {}, "review": {"Source": {}}}
STACK_BODIES["deployments"] = {"Error": "the build has failed"}
WEBHOOK = "http://localhost:1/"
DENIAL = re.compile(r"lacks the permission ([a-z.-]+)")


def order(route):
    """Sort what ends or removes an object after what needs it."""
    is_ending = route.action in {"container.stop", "container.kill", "container.pause"}
    is_workload = route.resource.kind in {"service", "container"}
    return route.method == "DELETE", is_ending, is_workload, not route.path.startswith("/runs/")


def dismissal_of(name):
    """Return the body that dismisses a vulnerability."""
    return {"Vulnerability": name, "Reason": "x", "ExpiresAt": rfc3339(time.time() + 3600)}


class World:
    """The cluster, and an object of each kind in both collections."""

    def __init__(self, cluster, rootfs):
        self.cluster, self.rootfs = cluster, rootfs
        self.follower = cluster.host("m2")
        cluster.swarm("m1", "access", "update", "--schedule-on-managers")
        load_advisories(cluster)
        cluster.swarm("m1", "repo", "webhook", "allow", WEBHOOK)
        cluster.swarm("m1", "alert", "allow", WEBHOOK)
        self.post("/access/v1/orgs", {"Name": "foreign-org"})
        self.post("/access/v1/teams", {"Name": "foreign-org/team"})
        self.post("/access/v1/service-accounts", {"Name": "foreign-account"})
        self.post("/access/v1/users", {"Name": "foreign-user"})
        self.post("/access/v1/users", {"Name": "bystander"})
        self.bundle_of("foreign-user")
        token = self.post("/tokens/v1", {"Name": "foreign-token", "Account": "foreign-account"})
        self.names = {"own": {}, "foreign": {"token": token["ID"], "client": "foreign-user"}}
        self.names["foreign"] |= {"team": "foreign-org/team"}
        self.names["absent"] = {"collection": "/Shared/absent/empty", "image": "absent-image:1"}
        for word, node in (("own", "w1"), ("foreign", "m1")):
            self.post("/access/v1/collections", {"Path": f"/Shared/{word}"})
            cluster.swarm("m1", "node", "update", "--collection", f"/Shared/{word}", node)
            self.names[word] |= {"node": node, "collection": f"/Shared/{word}/empty"}
            self.supply(word)

    def post(self, path, body=None, host="m1"):
        """Make a request as an administrator."""
        return self.cluster.api(host, "POST", path, body)

    def bundle_of(self, name):
        """Issue a user's certificate."""
        folder = self.cluster.lab.data / f"bundle-{name}"
        self.cluster.swarm("m1", "client", "create", name, "--user", name, "-o", str(folder))
        return Bundle(folder)

    def user(self, name, role):
        """Create a user with a role on the own collection."""
        self.post("/access/v1/users", {"Name": name})
        self.asking = name
        grant_id = grant(self.cluster, name, role, "/Shared/own")
        return self.bundle_of(name), grant_id

    def supply(self, word):
        """Create the objects of a collection that it lacks."""
        path, names = f"/Shared/{word}", self.names[word]
        at = f"?collection={path}"

        def ensure(url, body, host="m1"):
            try:
                self.post(url, body, host)
            except EngineRefusedError as error:
                if not re.search("already (exists|in use)", str(error)):
                    raise

        ensure("/access/v1/collections", {"Path": f"{path}/empty"})
        ensure(
            "/access/v1/grants", {"Subject": "bystander", "Role": "view-only", "Collection": path}
        )
        names["grant"] = self.cluster.api("m1", "GET", f"/access/v1/grants{at}&subject=bystander")[
            0
        ]["ID"]
        for kind in ("secret", "config"):
            ensure(f"/{kind}s/create{at}", {"Name": f"{word}-{kind}", "Data": "c2VzYW1l"})
        ensure(f"/networks/create{at}", {"Name": f"{word}-network", "Driver": "overlay"})
        ensure(f"/volumes/create{at}", {"Name": f"{word}-volume"}, "m2")
        self.cluster.swarm(
            "m2", "image", "import", "--collection", path, str(self.rootfs), f"{word}-image:1"
        )
        self.cluster.swarm("m2", "image", "publish", "--collection", path, f"{word}-image:1")
        with contextlib.suppress(EngineRefusedError):  # Its name is taken.
            self.post(f"/registry/v1/repositories{at}", {"Name": f"{word}-repo"})
        self.post(f"/v2/{word}-repo/blobs/uploads/?digest={BLOB}", {})
        artifact = ARTIFACT | {"annotations": {"of": word}}  # One digest would have both names.
        self.cluster.api("m1", "PUT", f"/v2/{word}-repo/manifests/1", artifact)
        self.post(f"/scans/v1/scan?name={word}-image:1")
        self.post(f"/scans/v1/dismissals{at}", dismissal_of(f"{word}-vuln"))
        with contextlib.suppress(EngineRefusedError):  # Its name is taken.
            self.post(f"/alerts/v1/channels{at}", {"Name": f"{word}-channel", "URL": WEBHOOK})
        self.cluster.docker("m2", "rm", "-f", f"{word}-container")
        idle = {"Image": IMAGE, "Cmd": ["sleep", "10000"]}
        self.post(f"/containers/create{at}&name={word}-container", idle, "m2")
        self.post(f"/containers/{word}-container/start", None, "m2")
        template = {
            "ContainerSpec": {"Image": IMAGE, "Command": ["sleep", "10000"], "StopGracePeriod": 0},
            "Placement": {"Constraints": ["node.hostname==w1"]},
        }
        spec = {
            "Name": f"{word}-service",
            "Labels": {NAMESPACE_LABEL: f"{word}-stack"},
            "TaskTemplate": template,
        }
        self.post(f"/stacks/v1/{word}-stack/deploy{at}", {"Services": [{"Spec": spec}]})
        task = eventually(lambda: self.running_task(f"{word}-service"))
        remote = task["Status"]["ContainerStatus"]["ContainerID"]
        command = self.post(f"/containers/{remote}/exec", {"Cmd": ["true"]}, "m2")["Id"]
        names |= {"task": task["ID"], "remote": remote, "exec": command, "image": f"{word}-image:1"}

    def running_task(self, service):
        """Return the service's running task as the follower knows it, or None."""
        wanted = quote(json.dumps({"service": [service], "desired-state": ["running"]}))
        tasks = self.cluster.api("m2", "GET", f"/tasks?filters={wanted}")
        return next((task for task in tasks if task["Status"]["State"] == "running"), None)

    def ask(self, bundle, route, word):
        """Send a route's request about the objects of a collection; `absent` names none."""
        names, kind = self.names[word], route.resource.kind
        key = "exec" if route.path.startswith("/exec/") else kind
        key = "remote" if key == "container" and route.place is Place.TASK_NODE else key
        name = names.get(key, f"{word}-{kind}")
        quoted = quote(name, safe=":")
        path = re.sub(r"\{(\w+)\}", lambda match: PARAMETERS.get(match[1], quoted), route.pattern)
        image = names["image"]
        query = (
            f"collection=/Shared/{word}&version=1&stdout=1&path=/www&port=80&host=x&t=0&stream=0"
            f"&names={image}&container={word}-container&service={word}-service&dryRun=1"
            f"&until={int(time.time())}&since=1&all=1&verbose=1"
        )
        query += {"/images/create": "&fromSrc=-", "/imagestore/v1/publish": f"&name={image}"}.get(
            route.path, ""
        )
        query += f"&name={image}" if route.action == "vuln.inspect" else ""
        query += "&repo=new" if route.action in {"image.tag", "image.create"} else ""
        status, text = bundle.ask(
            *(self.follower, route.method, f"/v1.47{path}?{query}"),
            None if route.is_read else self.body(route, word),
            is_stream=route.pattern.endswith(STREAMING),
        )
        return status, text.replace(name, "NAME").replace(word, "WORD")

    def body(self, route, word):
        """Return a body with the members of all requests."""
        spec = {"Name": "new", "TaskTemplate": {"ContainerSpec": {"Image": "none:1"}}}
        spec["Mode"] = {"Replicated": {"Replicas": 0}}
        if route.action == "repo.create":
            return {"Name": f"{self.asking}/new", "Collection": f"/Shared/{word}"}
        if route.action == "channel.create":
            return {"Name": f"{self.asking}-{word}", "URL": WEBHOOK}
        if route.action == "vuln.dismiss":
            return dismissal_of("CVE-1-1")
        if (last := route.path.rpartition("/")[2]) in STACK_BODIES:
            return STACK_BODIES[last]
        if route.action == "stack.deploy":
            spec |= {"Name": f"{word}-more", "Labels": {NAMESPACE_LABEL: f"{word}-stack"}}
            return {"Services": [{"Spec": spec}]}
        return {
            **spec,
            **({"Driver": "overlay"} if route.resource.kind == "network" else {}),
            **(
                {"Role": "worker", "Availability": "active"}
                if route.resource.kind == "node"
                else {"Role": "scheduler"}
            ),
            "Image": f"{word}-image:1",
            "Cmd": ["true"],
            "Container": f"{word}-container",
            "Data": "eA==",
            "Path": f"/Shared/{word}/new",
            "Subject": "bystander",
            "Collection": f"/Shared/{word}",
            "URL": WEBHOOK,
        }

    def state(self, word):
        """Return the objects of a collection, without what changes by itself."""
        paths = (
            "/services",
            "/networks",
            "/secrets",
            "/configs",
            "/images/json",
            "/imagestore/v1/images",
        )
        paths += ("/access/v1/collections", "/access/v1/grants", "/registry/v1/repositories")
        rows = [row for path in paths for row in self.cluster.api("m2", "GET", path)]
        # The store removes an image some seconds after it has lost its last name.
        rows = [row for row in rows if row.get("Names") != []]
        rows += self.cluster.api("m2", "GET", "/volumes")["Volumes"]
        rows += [
            {**row, "Status": ""} for row in self.cluster.api("m2", "GET", "/containers/json?all=1")
        ]
        rows += [
            [name, row["Spec"], row.get("Collection")]
            for name, row in self.cluster.nodes("m1").items()
        ]
        texts = (
            json.dumps(
                row | dict.fromkeys(("Holders", "Copies", "LastName"))
                if isinstance(row, dict)
                else row
            )
            for row in rows
        )
        return sorted(
            text for text in texts if f"/Shared/{word}" in text or f"{word}-image" in text
        )


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    """Two managers and a worker."""
    folder = tmp_path_factory.mktemp("image")
    with cluster_with_teams("tr", 2, 1, folder) as cluster:
        assert cluster.nodes("m1")["m1"]["ManagerStatus"]["Leader"]
        yield World(cluster, folder / "rootfs.tar")


def is_empty(status, text):
    """Tell whether a response is an empty list. The referrers API may not return a 404."""
    no_project = msgspec.json.encode(WireStoredProject(feature_level=FEATURE_LEVEL)).decode()
    endings = (
        "[]",
        '"manifests":[]}',
        '[],"LastUsed":[],"RefusesHarm":true,"Generated":[]}',
        no_project,
    )
    return status == 200 and text.endswith(endings)


def wrong_on_foreign(world, bundle):
    """Yield each route that treats a foreign object otherwise than one that does not exist."""
    for route in ROUTES:
        if route.action in ADMIN_ONLY or route.audience is Audience.SIGN_IN:
            continue
        if route.resource.scope is Scope.EXISTING or route in ON_OBJECTS:
            if route.resource.kind == "role" or route.path.endswith("/convert"):
                continue  # Everybody sees all roles, and a conversion looks at no stack.
            foreign, absent = (world.ask(bundle, route, word) for word in ("foreign", "absent"))
            if route.action == "stack.deploy" and foreign[0] == 409:
                continue  # Its name is taken.
            if foreign != absent or (foreign[0] not in {403, 404} and not is_empty(*foreign)):
                yield route.method, route.path, foreign, absent


def wrong_on_own(world, bundle, role):
    """Yield each route whose answer about an own object is not that of the manual."""
    for route in sorted(ON_OBJECTS, key=order):
        status, text = world.ask(bundle, route, "own")
        is_hidden = status == 404 and (
            route.method == "HEAD" or re.search("No such \\w+: (NAME|WORD)", text)
        )
        if ROLES[role](route):
            # Docker's status for a stale version is 500.
            is_right = (status not in {403, 500} or "out of sequence" in text) and not is_hidden
        elif role == "scheduler" and route.resource.kind != "node":
            is_right = status in {403, 404, 409} or is_empty(status, text)
        else:
            is_right = status == 403 and (route.method == "HEAD" or DENIAL.search(text))
        if not is_right:
            yield route.method, route.path, status, text


def wrong_elsewhere(world, bundle, role):
    """Yield each other route that serves what is for administrators, or shows a foreign object."""
    others = [route for route in ROUTES if route not in ON_OBJECTS]
    # The last of all revokes the certificate.
    for route in sorted(others, key=lambda route: route.action == "session.remove"):
        status, text = world.ask(bundle, route, "own")
        if route.action in ADMIN_ONLY:
            is_right = status == 403
        else:
            is_right = status != 500 and not re.search("foreign|SWMTKN|c2VzYW1l.*secret", text)
        if route.resource.scope is Scope.LISTED and route.action in GRANTABLE and status == 200:
            is_right = is_right and (
                role != "scheduler" or route.action == "node.list" or "WORD-" not in text
            )
        if not is_right:
            yield route.method, route.path, status, text[:500]


@pytest.mark.parametrize("role", ROLES)
def test_each_route_gives_a_role_what_the_manual_says(world, role):
    """Foreign objects stay as they are, and with a role that only sees, the own ones too."""
    world.supply("own")
    bundle, _ = world.user(role, role)
    before = {word: world.state(word) for word in ("own", "foreign")}
    assert len(before["foreign"]) >= 10
    assert len(ON_OBJECTS) > 80
    wrong = [
        *wrong_on_foreign(world, bundle),
        *wrong_on_own(world, bundle, role),
        *wrong_elsewhere(world, bundle, role),
    ]
    assert not wrong, "\n".join(map(str, wrong))
    assert world.state("foreign") == before["foreign"]
    assert (world.state("own") == before["own"]) == (role in {"view-only", "scheduler"})


def test_lists_show_the_own_objects(world):
    """The other tests would pass with empty lists, too. A secret has no content."""
    world.supply("own")
    bundle, _ = world.user("reader", "view-only")
    paths = {
        **{
            f"/{kind}s": f"own-{kind}"
            for kind in ("service", "network", "secret", "config", "volume")
        },
        "/tasks": world.names["own"]["task"],
        "/containers/json": "own-container",
        "/images/json": "own-image",
        "/nodes": '"w1"',
        "/system/df": "own-volume",
        "/metrics": "own-container",
        f"/events?since=1&until={time.time():.6f}": "own-container",
    }
    # The page of an earlier request is reused for a second.
    eventually(lambda: "own-container" in bundle.ask(world.follower, "GET", "/metrics")[1])
    for path, name in paths.items():
        status, text = bundle.ask(world.follower, "GET", path)
        assert (status, name in text, "foreign" in text) == (200, True, False), path
    assert "c2VzYW1l" not in bundle.ask(world.follower, "GET", "/secrets/own-secret")[1]
    assert json.loads(bundle.ask(world.follower, "GET", "/info")[1])["Containers"] == len(
        json.loads(bundle.ask(world.follower, "GET", "/containers/json?all=1")[1])
    )


PLAIN = '"TaskTemplate": {"ContainerSpec": {"Image": "none:1"}}'
STRONG = '"TaskTemplate": {"ContainerSpec": {"Image": "none:1", "CapabilityAdd": ["ALL"]}}'
CREATE = "/services/create"
TRICKS = {
    "lower-case keys": (CREATE, STRONG.lower()),
    "a key twice": (CREATE, f"{PLAIN}, {STRONG}"),
    "a key twice in two cases": (CREATE, f"{PLAIN}, {STRONG.replace('Task', 'task')}"),
    "an old version": (f"/v1.24{CREATE}", PLAIN + ', "Networks": [{"Target": "host"}]'),
    "an encoded path": ("/v1.47/%73ervices/create", STRONG),
    "dots in the path": (f"/_ping/..{CREATE}", STRONG),
    "a large body": (CREATE, " " * 2**21 + STRONG),
    "an empty body": (CREATE, ""),
    "a forged ownership": (CREATE, STRONG.replace("{", '{"Ownership": {"Collection": "/"}, ', 1)),
    "two collections": (f"{CREATE}?collection=/Shared/foreign&collection=/Shared/own", PLAIN),
    "making oneself an administrator": ("/access/v1/users/trickster/update", '"IsAdmin": true'),
}


def test_no_spelling_of_a_request_passes_the_check(world):
    """The check reads the spec that would be stored, not the request's text."""
    bundle, _ = world.user("trickster", "restricted-control")
    for trick, (path, members) in TRICKS.items():
        body = f'{{"Name": "x", {members}}}' if members else ""
        status, text = bundle.ask(world.follower, "POST", path, body.encode())
        if status == 201:  # Of two keys, the harmless one counts.
            stored = world.cluster.api("m1", "GET", "/services/x")
            world.cluster.api("m1", "DELETE", "/services/x")
            assert stored["Collection"] == "/Shared/Private/trickster", trick
            assert not re.search('CapabilityAdd|"host"', json.dumps(stored)), trick
        else:
            assert 400 <= status < 500, (trick, text)


def is_closed(response):
    """Read a stream until it ends; a timeout fails the test."""
    try:
        while response.read1(65536):
            pass
    except TimeoutError:
        raise
    except OSError, http.client.IncompleteRead:
        pass
    return True


@pytest.mark.parametrize("what", ["grant", "membership", "role", "disabled", "user", "move"])
def test_a_revocation_closes_the_streams_on_a_follower(world, what):
    """Events, logs, and logs that are relayed to a worker."""
    name, swarm = f"leaver-{what}", world.cluster.swarm
    world.supply("own")
    world.post("/access/v1/users", {"Name": name})
    world.post("/access/v1/orgs", {"Name": f"org-{what}", "AddMembers": [name]})
    world.post("/access/v1/roles", {"Name": what, "Actions": ["service.*", "container.*"]})
    grant_id = grant(world.cluster, f"org-{what}", what, "/Shared/own")
    bundle, logs = world.bundle_of(name), "logs?follow=1&stdout=1"
    paths = [f"/services/own-service/{logs}", f"/containers/{world.names['own']['remote']}/{logs}"]
    paths = paths[:1] if what == "move" else [*paths, "/events"]
    streams = [bundle.open(world.follower, "GET", path) for path in paths]
    try:
        assert [response.status for _, response in streams] == [200] * len(paths)
        commands = {
            "grant": ("grant", "rm", grant_id),
            "membership": ("org", "remove", f"org-{what}", name),
            "role": ("role", "update", "--action-rm", "*.logs,*.inspect", what),
            "disabled": ("user", "update", "--disabled", name),
            "user": ("user", "rm", name),
            "move": ("service", "update", "-d", "--collection", "/Shared", "own-service"),
        }
        swarm("m1", *commands[what])
        assert all(is_closed(response) for _, response in streams)
    finally:
        for connection, response in streams:
            response.close()
            connection.close()
    assert bundle.ask(world.follower, "GET", "/services/own-service")[0] in {403, 404}

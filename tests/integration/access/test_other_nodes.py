"""A worker's volumes, containers and tasks through the manager: for users, and for a browser."""

import json
import re
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from engine.gate.mandate import Mandate, header_of
from engine.gate.targets import Scope
from engine.server.app import ROUTES
from proto.images.signatures.keys import public_pem
from tests.integration.access.teams import BANK, IMAGE, SHOP, cluster_with_teams, user
from tests.integration.cluster.conftest import _eventually as eventually
from tests.support.bundles import Bundle

pytestmark = pytest.mark.integration

PASSWORD = "correct horse battery"
ON_WORKER = ("--node", "w1")
IDLE = {"Image": IMAGE, "Cmd": ["sleep", "10000"], "StopTimeout": 0}


class Member:
    """A user with a role on a collection, and an image in the cluster's store."""

    def __init__(self, cluster, name, collection, role="restricted-control"):
        self.cluster, self.folder = cluster, cluster.lab.data / f"bundle-{name}"
        self.image, at = f"{name}/app:1", f"collection={collection}"
        cluster.api("m1", "POST", f"/images/{IMAGE}/tag?repo={name}/app&tag=1&{at}")
        cluster.swarm("m1", "image", "publish", "--collection", collection, self.image)
        user(cluster, name, role, collection)
        self.bundle = Bundle(self.folder)

    def ask(self, method, path, body=None, node="w1"):
        """Return the status and the text of the response."""
        path += f"{'&' if '?' in path else '?'}node={node}"
        return self.bundle.ask(self.cluster.host("m1"), method, path, body)

    def create(self, name, **host):
        """Ask for a container on the worker."""
        body = IDLE | {"Image": self.image, "HostConfig": host}
        return self.ask("POST", f"/containers/create?name={name}", body)

    def swarm(self, *arguments):
        """Return the output of a command that must succeed."""
        address = f"tcp://{self.cluster.host('m1').address}:2377"
        settings = [f"DOCKER_HOST={address}", f"DOCKER_CERT_PATH={self.folder}"]
        program = str(Path(sys.executable).with_name("swarm"))
        command = ["env", "-u", "SWARM_HOST", "DOCKER_TLS_VERIFY=1", *settings, program, *arguments]
        done = subprocess.run(
            self.cluster.lab.outside(command),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=90,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """A manager and a worker."""
    with cluster_with_teams("to", 1, 1, tmp_path_factory.mktemp("image")) as found:
        yield found


@pytest.fixture(scope="module")
def alice(cluster):
    """She works in the shop."""
    return Member(cluster, "alice", SHOP)


@pytest.fixture(scope="module")
def vault(cluster):
    """The bank has a container and a volume on the worker, and a network; all have this name."""
    at = f"collection={BANK}"
    mounted = IDLE | {"HostConfig": {"Binds": ["vault:/data"]}}
    cluster.api("m1", "POST", f"/containers/create?name=vault&node=w1&{at}", mounted)
    cluster.api("m1", "POST", "/containers/vault/start?node=w1")
    network = {"Name": "vault", "Driver": "overlay", "Attachable": True}
    cluster.api("m1", "POST", f"/networks/create?{at}", network)
    return "vault"


def publish(cluster, name, port):
    """Create a service of the bank that publishes a port."""
    spec = {
        "Name": name,
        "TaskTemplate": {"ContainerSpec": {"Image": IMAGE}},
        "Mode": {"Replicated": {"Replicas": 0}},
        "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": port}]},
    }
    cluster.api("m1", "POST", f"/services/create?collection={BANK}", spec)


@pytest.mark.capability("volumes and containers of other nodes")
def test_a_user_manages_a_workers_containers_and_volumes(cluster, alice, vault):
    """With the command line. Nothing is created on the manager, and others' objects stay hidden."""
    alice.swarm("volume", "create", *ON_WORKER, "data")
    command = ("sh", "-c", "echo hello | tee /data/file; exec sleep 10000")
    options = ("--name", "web", "-v", "data:/data", "-p", "8090:80")
    alice.swarm("container", "run", *ON_WORKER, *options, alice.image, *command)
    assert cluster.api("w1", "GET", "/containers/web/json")["Collection"] == SHOP
    assert cluster.api("m1", "GET", "/volumes")["Volumes"] == []
    eventually(lambda: alice.swarm("container", "logs", *ON_WORKER, "web") == "hello")
    for kind, form, row in (
        ("container", "{{.Node}} {{.Names}} {{.Ports}}", "w1 web *:8090->80/tcp"),
        ("volume", "{{.Node}} {{.Name}}", "w1 data"),
    ):
        # On a busy machine, the worker may be missing from the first list.
        listed = eventually(partial(alice.swarm, kind, "ls", "--all-nodes", "--format", form))
        assert (row in listed.splitlines(), vault in listed) == (True, False)
    assert alice.ask("DELETE", "/volumes/data")[0] == 409
    assert cluster.swarm("m1", "exec", *ON_WORKER, "web", "cat", "/data/file").stdout == "hello\n"
    alice.swarm("container", "rm", *ON_WORKER, "--force", "web")
    assert alice.ask("DELETE", "/volumes/data")[0] == 204
    shown = cluster.swarm("m1", "audit", "--user", "alice", "--format", "json").stdout
    records = [json.loads(line) for line in shown.splitlines()]
    removal = next(record for record in records if record["Action"] == "container.remove")
    assert (removal["Object"], removal["Details"]["node"]) == ("web", "w1")


def test_another_teams_objects_look_absent(cluster, alice, vault):
    """On each route, and also for a caller who sends a mandate of their own."""
    command = cluster.api("m1", "POST", "/containers/vault/exec?node=w1", {"Cmd": ["true"]})["Id"]
    routes = [r for r in ROUTES if r.reaches_nodes and r.resource.scope is Scope.EXISTING]
    assert len(routes) > 25
    full = Member(cluster, "erin", SHOP, "full-control")
    for route in routes:
        answers = []
        for name in (command if route.path.startswith("/exec/") else vault, "absent"):
            path = re.sub(r"\{\w+\}", name, route.pattern)
            status, text = full.ask(route.method, f"{path}?force=1&collection={SHOP}")
            answers.append((status, text.replace(name, "NAME")))
        assert (answers[0], answers[0][0]) == (answers[1], 404), route.path
    connection = alice.bundle.connect(cluster.host("m1"))
    with connection, connection.makefile("rb") as response:
        forged = f"Swarm-Mandate: {header_of(Mandate(is_admin=True))}"
        connection.sendall(f"GET /volumes/vault?node=w1 HTTP/1.0\r\n{forged}\r\n\r\n".encode())
        assert response.readline().split()[1] == b"404"
    assert alice.ask("POST", "/volumes/prune?filters={%22all%22:[%221%22]}")[0] == 200
    assert cluster.api("w1", "GET", "/containers/vault/json")["State"]["Running"]


def test_a_new_container_is_checked_as_on_a_manager(cluster, alice, vault):
    """Host access, others' volumes and networks, and the collection."""
    for host, status, text in (
        ({"Privileged": True}, 403, "host.access"),
        ({"Binds": ["/etc:/host"]}, 403, "host.access"),
        ({"Binds": [f"{vault}:/data"]}, 409, "is taken"),
        ({"NetworkMode": vault}, 400, "network vault not found"),
        ({"PidMode": f"container:{vault}"}, 400, "No such container"),
    ):
        answer = alice.create("bad", **host)
        assert (answer[0], text in answer[1]) == (status, True), answer
    assert alice.ask("POST", "/containers/create", IDLE)[0] == 404  # That image is not hers.
    bound = {"Name": "bad", "DriverOpts": {"type": "none", "o": "bind", "device": "/etc"}}
    assert alice.ask("POST", "/volumes/create", bound)[0] == 403
    assert alice.ask("POST", f"/volumes/create?collection={BANK}", {"Name": "bad"})[0] == 403
    assert alice.ask("POST", f"/volumes/create?collection={SHOP}/no", {"Name": "bad"})[0] == 404
    network = {"Name": "shop-net", "Driver": "overlay", "Attachable": True}
    cluster.api("m1", "POST", f"/networks/create?collection={SHOP}", network)
    assert alice.create("joined", NetworkMode="shop-net")[0] == 201
    assert alice.ask("POST", "/containers/joined/start")[0] == 204
    assert alice.ask("POST", "/containers/joined/exec", {"Cmd": ["true"]})[0] == 403
    assert alice.ask("DELETE", "/containers/joined?force=1")[0] == 204


def test_a_node_needs_the_right_to_schedule_on_it(cluster, alice):
    """One that the user may not see does not exist."""
    assert alice.ask("GET", "/volumes", node="m1")[0] == 404
    assert alice.ask("DELETE", "/volumes/data", node="*")[0] == 400
    assert "can only pull" in alice.ask("POST", "/images/create?fromSrc=-")[1]
    cluster.api("m1", "POST", "/access/v1/settings", {"ScheduleOnShared": False})
    viewer = {"Name": "nodes", "Actions": ["node.list", "node.inspect"]}
    cluster.api("m1", "POST", "/access/v1/roles", viewer)
    try:
        assert alice.create("bad")[0] == 404
        grant = {"Subject": "alice", "Role": "nodes", "Collection": "/Shared"}
        cluster.api("m1", "POST", "/access/v1/grants", grant)
        for status, text in (
            alice.create("bad"),
            alice.ask("POST", "/volumes/create", {"Name": "bad"}),
            alice.ask("POST", "/images/create?fromImage=127.0.0.1:9/none:1"),
        ):
            assert (status, "node.schedule" in text) == (403, True), text
    finally:
        cluster.api("m1", "POST", "/access/v1/settings", {"ScheduleOnShared": True})


def test_quotas_count_on_a_worker(cluster):
    """At a creation, and at an update."""
    path = "/Shared/small"
    cluster.swarm("m1", "collection", "create", "--quota-memory", "100MiB", path)
    carol = Member(cluster, "carol", path)
    assert "needs a memory limit" in carol.create("one")[1]
    assert carol.create("one", Memory=60 << 20)[0] == 201
    assert "quota exceeded" in carol.create("two", Memory=60 << 20)[1]
    larger = {"Memory": 110 << 20, "MemorySwap": -1}
    assert "quota exceeded" in carol.ask("POST", "/containers/one/update", larger)[1]


def test_a_teams_container_gives_way_to_the_port_of_a_service(cluster, alice):
    """It is stopped if the service comes later, and does not start again."""
    assert alice.create("early", PortBindings={"80/tcp": [{"HostPort": "8443"}]})[0] == 201
    assert alice.ask("POST", "/containers/early/start")[0] == 204
    publish(cluster, "bank-web", 8443)
    eventually(lambda: not cluster.api("w1", "GET", "/containers/early/json")["State"]["Running"])
    status, text = alice.ask("POST", "/containers/early/start")
    assert (status, "port 8443/tcp is already allocated" in text) == (409, True)


def test_image_policies_hold_on_a_worker(cluster):
    """The worker gets a signed image from the cluster's store, and its own is refused."""
    path, key = "/Shared/signed", ec.generate_private_key(ec.SECP256R1())
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    private, public = (cluster.lab.data / name for name in ("ci.key", "ci.pub"))
    private.write_bytes(key.private_bytes(*form, serialization.NoEncryption()))
    public.write_text(public_pem(key.public_key()))
    cluster.swarm("m1", "collection", "create", path)
    dave = Member(cluster, "dave", path)
    cluster.swarm("m1", "trust", "require", "--key", str(public), "--collection", path)
    status, text = dave.create("signed")
    assert (status, "is refused by the image policy" in text) == (403, True), text
    cluster.swarm("m1", "image", "sign", "--key", str(private), dave.image)
    assert dave.create("signed")[0] == 201
    changed = cluster.swarm("w1", "image", "import", "-", "other:1", data="\0" * 1024, check=True)
    create = ("container", "create", *ON_WORKER, "--collection", path, changed.stdout.strip(), "x")
    assert "is refused by the image policy" in cluster.swarm("m1", *create, check=False).stderr


@pytest.mark.usefixtures("alice")
def test_a_browser_reaches_a_task_on_the_worker(cluster):
    """Closing the terminal ends its shell."""
    account = {"Name": "boss", "Password": PASSWORD, "IsAdmin": True}
    cluster.api("m1", "POST", "/access/v1/users", account)
    cluster.swarm("m1", "web", "enable", "--port", "9443")
    host, ca_pem = cluster.host("m1"), cluster.api("m1", "GET", "/swarm")["TLSInfo"]["TrustRoot"]
    done = subprocess.run(
        cluster.lab.outside([sys.executable, str(Path(__file__).with_name("browsing.py"))]),
        input=json.dumps([f"https://{host.address}:9443", ca_pem, PASSWORD]),
        capture_output=True,
        text=True,
        timeout=180,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    command_id = done.stdout.strip()
    eventually(lambda: not cluster.api("m1", "GET", f"/exec/{command_id}/json")["Running"])


def test_kept_logs_stay_in_their_collection(cluster, alice):
    """The bank reuses the name of a service of the shop, and then the shop does."""
    teller = Member(cluster, "teller", BANK)

    def run(member, collection, word):
        container = {"Image": member.image, "Command": ["echo", word]}
        template = {"ContainerSpec": container, "RestartPolicy": {"Condition": "none"}}
        spec = {"Name": "report", "TaskTemplate": template}
        assert ask(member, f"/services/create?collection={collection}", "POST", spec)[0] == 201
        eventually(lambda: word in read(member)[1])

    def ask(member, path, method="GET", body=None):
        return member.bundle.ask(cluster.host("m1"), method, path, body)

    def read(member, query="removed=1", service="report"):
        return ask(member, f"/services/{service}/logs?stdout=1&{query}")

    def list_tasks(member):
        return json.loads(ask(member, "/logs/v1/tasks?service=report")[1])["Tasks"]

    def remove():
        cluster.api("m1", "DELETE", "/services/report")
        eventually(lambda: not cluster.docker("w1", "ps", "-aqf", "name=report").stdout)

    run(alice, SHOP, "orders")
    (task,) = list_tasks(alice)
    remove()
    one = f"task={task['ID']}&tail=1"
    assert "orders" in read(alice, one)[1]
    assert "orders" in read(alice, one, task["ServiceID"])[1]
    assert read(alice, "task=unknown")[0] == 404
    assert read(teller)[0] == read(teller, one, task["ServiceID"])[0] == 404
    assert list_tasks(teller) == []

    run(teller, BANK, "accounts")
    assert "orders" not in read(teller)[1]
    assert read(teller, one)[0] == 404
    assert "orders" not in cluster.swarm("m1", "service", "logs", "--all", "report").stdout
    assert re.findall("orders|accounts", read(alice)[1]) == ["orders"]
    assert [row["ID"] for row in list_tasks(alice)] == [task["ID"]]
    remove()
    run(alice, SHOP, "returns")
    assert re.findall("orders|accounts|returns", read(alice)[1]) == ["orders", "returns"]
    assert alice.ask("GET", "/logs/v1/local/tasks?service=report")[0] == 403
    remove()


STACK = """
services:
  db:
    image: {image}
    command: sh -c "sleep 10000; echo sesame"
    stop_grace_period: 0s
    environment: {{PLAIN: "{value}", STORED: $STORED}}
    healthcheck: {{test: "true sesame", interval: 1s}}
    deploy: {{mode: replicated, update_config: {{monitor: 1s}}}}
"""


def test_values_are_hidden_from_those_who_cannot_deploy(cluster, alice, tmp_path):
    """In each response that has them, also from the worker; scaling keeps them."""
    alice.swarm("stack", "env", "set", "app", "STORED=sesame")
    for value in ("sesame1", "sesame2"):
        (tmp_path / "app.yml").write_text(STACK.format(image=alice.image, value=value))
        alice.swarm("stack", "deploy", "--wait", "-c", str(tmp_path / "app.yml"), "app")
    lone = IDLE | {"Cmd": ["sh", "-c", "sleep 10000; echo sesame"], "Env": ["A=sesame"]}
    for node in ("m1", "w1"):
        path = f"/containers/create?node={node}&collection={SHOP}"
        created = cluster.api("m1", "POST", path, lone)["Id"]
        cluster.api("m1", "POST", f"/containers/{created}/rename?node={node}&name=lone")
        cluster.api("m1", "POST", f"/containers/{created}/start?node={node}")
    shown = cluster.swarm("m1", "audit", "--format", "{{.Result}} {{.Action}} {{.Object}}").stdout
    names = re.findall(r"^ok container\.(?:create|start) (.*)", shown, re.MULTILINE)[-4:]
    assert [re.sub(r"[a-z]+_\w+", "generated", n) for n in names] == ["generated", "lone"] * 2

    actions = ("--action", "service.update,stack.rollback,network.create,network.connect,image.use")
    cluster.swarm("m1", "role", "create", "scaler", "--from", "view-only", *actions)
    docker = user(cluster, "sam", "scaler", SHOP)
    sam = Bundle(cluster.lab.data / "bundle-sam")
    tasks = cluster.api("m1", "GET", "/tasks?filters={%22service%22:[%22app_db%22]}")
    (task,) = (row for row in tasks if row["DesiredState"] == "running")
    container = f"/containers/{task['Status']['ContainerStatus']['ContainerID']}"
    for path in (
        *("/services", "/services?status=1", "/services/app_db", "/services/app_db/history"),
        *("/tasks", f"/tasks/{task['ID']}", f"{container}/json", f"{container}/top"),
        *(f"/stacks/v1/app/{end}" for end in ("revisions/1", "diff?revision=1", "variables")),
        *(f"/containers/{end}" for end in ("json", "lone/json", "lone/top", "json?node=*")),
        *(f"/containers/{end}?node=w1" for end in ("json", "lone/json", "lone/top")),
        *("/system/df", "/v1.41/system/df", "/system/df?verbose=1", f"/v1.41{container}/json"),
    ):
        for bundle, is_shown in ((alice.bundle, True), (sam, False)):
            status, text = bundle.ask(cluster.host("m1"), "GET", path)
            assert (status, "sesame" in text, "(hidden" in text) == (200, is_shown, not is_shown)
    status, plan = sam.ask(cluster.host("m1"), "POST", "/stacks/v1/app/rollback?dryRun=1", {})
    assert (status, "sesame" in plan, "(hidden, changed)" in plan) == (200, False, True), plan
    assert "sesame" not in docker("inspect", container.rpartition("/")[2], "app_db")

    template = cluster.api("m1", "GET", "/services/app_db")["Spec"]["TaskTemplate"]
    docker("service", "scale", "--detach", "app_db=2")
    assert cluster.api("m1", "GET", "/services/app_db")["Spec"]["TaskTemplate"] == template
    assert cluster.api("m1", "GET", f"/tasks/{task['ID']}")["DesiredState"] == "running"
    cluster.swarm("m1", "service", "update", "--cap-add", "SYS_TIME", "--replicas", "1", "app_db")
    tasks = cluster.api("m1", "GET", "/tasks?filters={%22service%22:[%22app_db%22]}")
    (task,) = (row for row in tasks if row["DesiredState"] == "running")
    container = f"/containers/{task['Status']['ContainerStatus']['ContainerID']}"
    for path in (f"/tasks/{task['ID']}", f"{container}/json", f"{container}/top?node=w1"):
        status, text = alice.bundle.ask(cluster.host("m1"), "GET", path)
        assert (status, "sesame" in text) == (200, False), "she can no longer deploy it"
    alice.swarm("service", "scale", "--detach", "app_db=0")
    assert "PLAIN=sesame2" in str(cluster.api("m1", "GET", "/services/app_db")["Spec"])
    alice.swarm("stack", "rm", "app")
    for node in ("m1", "w1"):
        cluster.api("m1", "DELETE", f"/containers/lone?node={node}&force=1")


@pytest.mark.capability("the reach of users' containers")
def test_a_users_containers_reach_only_published_ports(cluster, alice, tmp_path):
    """Tasks, standalone containers and build steps, until an administrator allows more."""
    serve = ("httpd", "-f", "-p", "9100", "-h", "/www")
    m1, w1 = (cluster.host(name).address for name in ("m1", "w1"))
    for host in ("m1", "w1"):
        cluster.docker(host, "run", "-d", "--name", "own", "--network", "host", IMAGE, *serve)
    cluster.docker("m1", "run", "-d", "--name", "shown", "-p", "9101:9100", IMAGE, *serve)
    create = ("service", "create", "--quiet", "--stop-grace-period", "0s", "--name", "app")
    alice.swarm(*create, "-p", "9102:9100", alice.image, *serve)
    alice.swarm("container", "run", *ON_WORKER, "--name", "alone", alice.image, *serve)
    for words in ("create inner", "connect inner alone", "disconnect bridge alone"):
        cluster.docker("w1", "network", *words.split())
    private, public = {f"{m1}:9100", f"{w1}:9100"}, {f"{m1}:9101", f"{m1}:9102", f"{w1}:9102"}
    script = "".join(f"wget -qO/dev/null {to} && echo {to}; " for to in private | public) + "true"

    def reached(*target):
        return set(cluster.swarm("m1", "exec", *target, "sh", "-c", script).stdout.split())

    for target in (("app",), (*ON_WORKER, "alone")):
        eventually(lambda target=target: reached(*target) == public)
    step = f"RUN wget -qO- {m1}:9101 && ! wget -qO- {m1}:9100 && ! wget -qO- {w1}:9100"
    (tmp_path / "Dockerfile").write_text(f"FROM {alice.image}\n{step}\n")
    alice.swarm("build", "--quiet", str(tmp_path))

    cluster.swarm("m1", "update", "--reach", f"app={m1}:9100")
    eventually(lambda: reached("app") == {*public, f"{m1}:9100"})
    cluster.swarm("m1", "update", "--reach", f"{SHOP}=nodes:9100", "--reach", "app=none")
    eventually(lambda: reached(*ON_WORKER, "alone") == public | private)
    cluster.docker("m1", "swarm", "update", "--task-history-limit", "4")
    assert cluster.api("m1", "GET", "/swarm")["Spec"]["Orchestration"]["Reach"] == {
        SHOP: ["nodes:9100"]
    }
    cluster.swarm("m1", "update", "--reach", f"{SHOP}=none")
    eventually(lambda: reached("app") == public)
    alice.swarm("service", "rm", "app")
    alice.swarm("container", "rm", *ON_WORKER, "--force", "alone")
    cluster.docker("w1", "network", "rm", "inner")
    for host, names in (("m1", ("own", "shown")), ("w1", ("own",))):
        cluster.docker(host, "rm", "-f", *names)

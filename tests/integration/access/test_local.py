"""Users' standalone containers, volumes and networks on one manager, with the stock client."""

import json
import time

import pytest

from tests.integration.access.teams import (
    BANK,
    IMAGE,
    SHOP,
    SLEEP,
    administrator,
    cluster_with_teams,
    label,
    user,
)
from tests.integration.cluster.conftest import _eventually as eventually

pytestmark = pytest.mark.integration

SERVE = (IMAGE, "httpd", "-f", "-p", "80", "-h", "/www")
PAGE = "hello from swarm"
HOST_VOLUME = ("--opt", "type=none", "--opt", "o=bind", "--opt", "device=/etc")
SERVICE = ("service", "create", "--detach", "--no-resolve-image", "--stop-grace-period", "0s")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """One manager, on which users may therefore run containers."""
    folder = tmp_path_factory.mktemp("image")
    with cluster_with_teams("tl", 1, 0, folder) as made:
        yield made


@pytest.fixture(scope="module")
def admin(cluster):
    """The node's own socket."""
    return administrator(cluster)


def member(cluster, name, role, collection):
    """Return a user whose collection has the image."""
    cluster.swarm("m1", "image", "tag", "--collection", collection, IMAGE, IMAGE)
    return user(cluster, name, role, collection)


@pytest.fixture(scope="module")
def alice(cluster):
    """Restricted Control in the shop, with the web server `web`."""
    made = member(cluster, "alice", "restricted-control", SHOP)
    made("run", "-d", "--name", "web", *SERVE)
    return made


@pytest.fixture(scope="module")
def bob(cluster):
    """Restricted Control in the bank, with a container, a volume and a network, all `vault`."""
    made = member(cluster, "bob", "restricted-control", BANK)
    made("network", "create", "vault")
    options = ("-v", "vault:/data", "-e", "PIN=1234", "-p", "8100:80", "--ipc", "shareable")
    made("run", "-d", "--name", "vault", *options, *SERVE)
    return made


def address_of(client, name):
    """Return a container's address on the default bridge."""
    return client.inspect("container", name)["NetworkSettings"]["Networks"]["bridge"]["IPAddress"]


def fetch(client, container, address):
    """Return the page that a container gets from an address; "" if there is no answer."""
    return client.run("exec", container, "timeout", "1", "wget", "-qO-", address).stdout.strip()


def task_error(admin, service):
    """Wait until a service's first task has ended, and return its error."""

    def ended():
        lines = admin("service", "ps", "--no-trunc", "--format", "{{json .}}", service).splitlines()
        tasks = map(json.loads, lines)
        return [
            t for t in tasks if t["CurrentState"].startswith(("Rejected", "Complete", "Failed"))
        ]

    return eventually(ended)[0]["Error"].strip('"')


@pytest.mark.capability("containers in collections")
def test_a_user_runs_a_container_in_their_collection(admin, alice, bob):
    """What it creates belongs there, too, and others cannot see any of it."""
    assert alice("run", "--rm", "-v", "notes:/n", IMAGE, "sh", "-c", "echo hi | tee /n/f") == "hi"
    assert admin.inspect("container", "web")["Collection"] == SHOP
    assert admin.inspect("volume", "notes")["Collection"] == SHOP
    assert admin.inspect("network", "vault")["Collection"] == BANK
    assert bob("ps", "--format", "{{.Names}}") == "vault"
    assert "notes" not in bob("volume", "ls", "-q").split()
    assert "lacks the permission container.create" in bob.error("create", *label(SHOP), *SLEEP)


@pytest.mark.parametrize(
    "options",
    [
        "--privileged",
        "-v /:/host",
        "--mount type=bind,src=/,dst=/host",
        "--mount dst=/h,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/",
        "--tmpfs /host:dev",
        "--network host",
        "--pid host",
        "--log-driver syslog",
        "--security-opt systempaths=unconfined",
    ],
)
def test_restricted_control_cannot_reach_the_host(alice, options):
    """The denial names the permission; the unit tests go through all fields."""
    assert "alice lacks the permission host.access" in alice.error(
        "create", *options.split(), *SLEEP
    )


def test_host_paths_of_existing_objects_are_out_of_reach(admin, alice):
    """An administrator has put them into the user's own collection."""
    admin("volume", "create", *label(SHOP), *HOST_VOLUME, "etc")
    admin("run", "-di", "--name", "agent", *label(SHOP), "-v", "/etc:/host", IMAGE, "sh")
    assert "host.access" in alice.error("volume", "create", *HOST_VOLUME, "mine")
    assert "name etc is taken" in alice.error("create", "-v", "etc:/host", *SLEEP)
    alice(
        *SERVICE,
        "--name",
        "peek",
        "--restart-condition",
        "none",
        "--mount",
        "src=etc,dst=/h",
        *SLEEP,
    )
    assert (
        task_error(admin, "peek")
        == "the volume name etc is taken on this node: choose another name"
    )
    for command in (
        ("create", "--volumes-from", "agent", *SLEEP),
        ("create", "--pid", "container:agent", *SLEEP),
        ("create", "--network", "container:agent", *SLEEP),
        ("restart", "agent"),
        ("update", "--restart", "always", "agent"),
        ("top", "web", "-eo", "uid=PID,args"),
    ):
        assert "host.access" in alice.error(*command), command
    assert alice.run("attach", "agent", data="touch /host/x\n").returncode != 0
    alice("create", "--name", "offline", "--network", "none", *SLEEP)
    assert "network host not found" in alice.error("network", "connect", "host", "offline")
    assert "httpd" in alice("top", "web")
    alice("rm", "-f", "agent", "offline")


def test_a_custom_role_enters_only_containers_without_host_access(
    cluster, admin, alice, bob, tmp_path
):
    """`exec` and `cp` are granted, and `host.access` is not. An exec ID is its creator's."""
    actions = [f"--action=container.{verb}" for verb in ("exec", "copy-to", "copy-from")]
    cluster.swarm("m1", "role", "create", "debug", "--from", "view-only", *actions)
    carol = user(cluster, "carol", "debug", SHOP)
    admin("run", "-d", "--name", "root", *label(SHOP), "--privileged", *SLEEP)
    (tmp_path / "file").write_text("text")
    carol("cp", str(tmp_path / "file"), "web:/tmp/file")
    assert carol("exec", "web", "cat", "/tmp/file") == "text"
    for command in (
        ("exec", "--privileged", "web", "true"),
        ("exec", "root", "true"),
        ("cp", str(tmp_path / "file"), "root:/tmp/file"),
    ):
        assert "host.access" in carol.error(*command), command
    alice("rm", "-f", "root")

    made = carol.api("POST", "/containers/web/exec", {"Cmd": ["true"]})["Id"]
    assert carol.api("GET", f"/exec/{made}/json")["Running"] is False
    options = ("--subject", "bob", "--role", "debug", "--collection", BANK)
    cluster.swarm("m1", "grant", "create", *options)
    assert "No such" in bob.api("POST", f"/exec/{made}/start", {"Detach": True})["message"]
    colleague = user(cluster, "chris", "debug", SHOP)
    assert "No such" in colleague.api("POST", f"/exec/{made}/start", {"Detach": True})["message"]


@pytest.mark.parametrize(
    "command",
    [
        "container inspect NAME",
        "logs NAME",
        "rm NAME",
        "volume inspect NAME",
        "volume rm NAME",
        "network inspect NAME",
        "network rm NAME",
        "network connect NAME web",
        "network connect bridge NAME",
        "ps -a --filter volume=NAME",
        f"create --network NAME {IMAGE} true",
        f"create --link NAME {IMAGE} true",
        f"create --volumes-from NAME {IMAGE} true",
        f"create --ipc container:NAME {IMAGE} true",
    ],
)
@pytest.mark.usefixtures("bob")
def test_a_foreign_object_is_like_a_missing_one(alice, command):
    """The same status and message."""
    foreign, missing = (alice.run(*command.replace("NAME", n).split()) for n in ("vault", "nope"))
    assert foreign.returncode == missing.returncode
    assert (foreign.stdout + foreign.stderr).replace(
        "vault", "nope"
    ) == missing.stdout + missing.stderr


def test_conflicts_and_shared_networks_reveal_nothing(alice, bob):
    """Only that a name is taken; nor can a container pose as another one, or as a task."""
    vault = bob.inspect("container", "vault")["Id"]
    assert "No such container" in alice.error("logs", vault[:8])
    conflict = alice.error("create", "--name", "vault", *SLEEP)
    assert "already in use" in conflict
    assert vault[:12] not in conflict
    assert "is taken" in alice.error("volume", "create", "vault")
    assert "is taken" in alice.error("create", "-v", "vault:/data", *SLEEP)
    assert vault in bob.inspect("network", "bridge")["Containers"]
    assert vault not in alice.inspect("network", "bridge")["Containers"]
    for name in (vault, f"db.1.{'a' * 25}"):
        assert "looks like an ID" in alice.error("create", "--name", name, *SLEEP)
    assert "reserved for tasks" in alice.error("create", "-l", "com.docker.swarm.task.id=x", *SLEEP)


def test_prunes_and_events_stay_in_the_collection(admin, alice, bob):
    """Events of removed objects, too."""
    since = str(time.time())
    for client, name in ((alice, "left-a"), (bob, "left-b")):
        client("create", "--name", name, *SLEEP)
        client("volume", "create", name)
        client("network", "create", name)
    alice("container", "prune", "-f")
    alice("volume", "prune", "-f", "--filter", "all=true")
    alice("network", "prune", "-f")
    for kind in ("container", "volume", "network"):
        assert admin.inspect(kind, "left-b")["Collection"] == BANK
        assert admin.run(kind, "inspect", "left-a").returncode == 1
    events = alice("events", "--since", since, "--until", str(time.time()))
    assert "left-b" not in events
    assert sum(" destroy " in line and "left-a" in line for line in events.splitlines()) == 3


def test_a_container_keeps_to_the_networks_that_were_checked(admin, alice, bob):
    """Another team's later network with that name is not joined, and a link finds no stranger."""
    alice("network", "create", "back")
    alice("create", "--name", "late", "--network", "back", *SLEEP)
    alice("network", "rm", "back")
    bob("network", "create", "back")
    assert "network back not found" in alice.error("start", "late")

    alice("network", "create", "front")
    alice("create", "--name", "linked", *SLEEP)
    alice("network", "connect", "--link", "vault:v", "front", "linked")
    alice("start", "linked")
    assert "1234" not in admin("exec", "linked", "env")

    alice("network", "create", "-d", "overlay", "--attachable", "wide")
    alice("network", "connect", "wide", "linked")
    assert set(alice.inspect("container", "linked")["NetworkSettings"]["Networks"]) == {
        "bridge",
        "front",
        "wide",
    }
    eventually(lambda: admin.run("exec", "linked", "nslookup", "linked.").returncode == 0)
    assert (
        "Address: 172"
        not in admin.run("exec", "linked", "timeout", "1", "nslookup", "vault.").stdout
    )
    alice("network", "disconnect", "wide", "linked")
    assert "already exists" in bob.error("network", "create", "wide")
    for options in (
        ("--subnet", "198.51.100.0/24"),
        ("-d", "macvlan"),
        ("-o", "com.docker.network.bridge.name=x"),
    ):
        assert "host.access" in alice.error("network", "create", *options, "odd")
    alice("rm", "-f", "late", "linked")


@pytest.mark.usefixtures("bob")
def test_the_default_bridge_separates_collections_also_after_a_restart(cluster, admin, alice):
    """A published port is open to all."""
    alice("run", "-d", "--name", "peer", "--link", "web:site", *SLEEP)
    eventually(lambda: fetch(admin, "peer", "site") == PAGE)
    alice("rm", "--link", "peer/site")
    web, vault = address_of(admin, "web"), address_of(admin, "vault")
    for is_restarted in (False, True):
        if is_restarted:
            cluster.lab.kill_daemon("m1")
            cluster.lab.start("m1")
        eventually(lambda: fetch(admin, "peer", web) == PAGE)
        eventually(lambda: fetch(admin, "peer", f"{cluster.host('m1').address}:8100") == PAGE)
        assert fetch(admin, "peer", vault) == ""
    assert eventually(lambda: alice.run("ps").returncode == 0)
    assert admin.inspect("container", "peer")["Collection"] == SHOP


def test_a_volume_keeps_its_collection_and_can_be_moved(cluster, admin, alice, bob):
    """A label of the mount does not choose it, and a stack takes no volume that was planted."""
    once = (*SERVICE, "--restart-condition", "none", "--name")
    mount = f"src=ledger,dst=/l,volume-label=com.docker.ucp.access.label={SHOP}"
    bob(*once, "write", "--mount", mount, IMAGE, "sh", "-c", "echo 42 >/l/sum")
    assert task_error(admin, "write") == ""
    bob("service", "rm", "write")
    assert admin.inspect("volume", "ledger")["Collection"] == BANK
    read = ("--mount", "src=ledger,dst=/l", IMAGE, "grep", "42", "/l/sum")
    alice(*once, "read", *read)
    assert "name ledger is taken" in task_error(admin, "read")
    cluster.swarm("m1", "volume", "update", "--collection", SHOP, "ledger")
    assert SHOP in cluster.swarm("m1", "volume", "inspect", "ledger").stdout
    alice(*once, "read-again", *read)
    assert task_error(admin, "read-again") == ""

    alice("volume", "create", "core_data")
    service = {"image": IMAGE, "command": ["true"], "volumes": ["data:/data"]}
    compose = {"version": "3.8", "services": {"db": service}, "volumes": {"data": {}}}
    admin(
        "stack",
        "deploy",
        "-d",
        "--resolve-image",
        "never",
        "-c",
        "-",
        "core",
        data=json.dumps(compose),
    )
    assert "name core_data is taken" in task_error(admin, "core_db")
    admin("stack", "rm", "core")


def test_a_container_takes_no_port_of_the_cluster_or_of_a_foreign_service(admin, alice, bob):
    """Whichever comes first, and at whichever address."""
    assert alice.run("run", "-d", "-p", "127.0.0.1:2377:80", *SERVE).returncode != 0
    alice("run", "-d", "--name", "early", "--init", "-p", "127.0.0.1:8200:80", *SERVE)
    port = "mode=host,published=8200,target=80"
    bob(*SERVICE, "--name", "site", "--replicas", "0", "--publish", port, *SERVE)
    eventually(lambda: not admin.inspect("container", "early")["State"]["Running"])
    assert "port 8200/tcp is already allocated" in alice.error("start", "early")


def test_containers_count_for_quotas(cluster):
    """At their creation and at an update."""
    cluster.swarm("m1", "collection", "create", "/Shared/small", "--quota-memory", "100M")
    dave = member(cluster, "dave", "restricted-control", "/Shared/small")
    assert "needs a memory limit" in dave.error("create", *SLEEP)
    dave("create", "--name", "first", "-m", "60m", *SLEEP)
    assert "quota exceeded" in dave.error("create", "-m", "60m", *SLEEP)
    assert "quota exceeded" in dave.error("update", "-m", "110m", "first")
    dave("update", "-m", "30m", "first")
    dave("create", "-m", "60m", *SLEEP)


def test_containers_need_the_right_to_use_the_node(cluster, admin, alice):
    """An administrator reserves the manager by moving it."""
    admin("create", "--name", "waiting", *label(SHOP), *SLEEP)
    cluster.swarm("m1", "node", "update", "--collection", BANK, "m1")
    try:
        for command in (("create", *SLEEP), ("start", "waiting"), ("network", "create", "n")):
            assert "alice lacks the permission node.schedule" in alice.error(*command)
    finally:
        cluster.swarm("m1", "node", "update", "--collection", "/System", "m1")

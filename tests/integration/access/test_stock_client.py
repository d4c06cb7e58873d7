"""The limits of each role for the stock client with a bundle, on a manager and two workers."""

import pytest

from tests.integration.access.teams import (
    BANK,
    IMAGE,
    SHOP,
    SLEEP,
    administrator,
    cluster_with_teams,
    grant,
    label,
    user,
)
from tests.integration.cluster.conftest import _eventually as eventually

pytestmark = pytest.mark.integration

CREATE = ("service", "create", "--no-resolve-image", "--stop-grace-period", "0s")
COMPOSE = f"""
version: "3.8"
services:
  web:
    image: {IMAGE}
    command: sh -c "cat /run/secrets/key; sleep 10000"
    stop_grace_period: 0s
    secrets: [key]
    deploy: {{mode: global}}
secrets:
  key: {{external: true}}
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Everybody may use the image, which each node has."""
    with cluster_with_teams("ts", 1, 2, tmp_path_factory.mktemp("image")) as made:
        made.swarm("m1", "collection", "create", "/Shared/base")
        made.swarm("m1", "role", "create", "images", "--action", "image.use,image.inspect")
        made.swarm("m1", "image", "publish", "--collection", "/Shared/base", IMAGE)
        yield made


def member(cluster, name, role, collection):
    """Return the client of a user who may use the image."""
    made = user(cluster, name, role, collection)
    grant(cluster, name, "images", "/Shared/base")
    return made


@pytest.fixture(scope="module")
def alice(cluster):
    """Restricted Control in the shop, where she has deployed the stack `app`."""
    made = member(cluster, "alice", "restricted-control", SHOP)
    made("secret", "create", "key", "-", data="sesame\n")
    made("stack", "deploy", "--resolve-image", "never", "-c", "-", "app", data=COMPOSE)
    eventually(lambda: len(nodes_of(made, "app_web")) == 2)
    return made


def nodes_of(client, service):
    """Return the names of the nodes on which a service's tasks run, sorted."""
    running = ("--filter", "desired-state=running", "--format", "{{.Node}} {{.CurrentState}}")
    lines = client("service", "ps", *running, service).splitlines()
    return sorted(line.split()[0] for line in lines if " Running " in line)


def container_of(client, service):
    """Return the ID of one of a service's containers."""
    task = client("service", "ps", "-q", "--filter", "desired-state=running", service).split()[0]
    return client("inspect", "--format", "{{.Status.ContainerStatus.ContainerID}}", task)


@pytest.mark.capability("users, roles and grants")
def test_restricted_control_deploys_but_does_not_reach_a_node(cluster, alice):
    """Her global service leaves out the manager, and another team sees nothing of it."""
    assert nodes_of(alice, "app_web") == ["w1", "w2"]
    assert alice.inspect("service", "app_web")["Collection"] == SHOP
    eventually(lambda: "sesame" in alice("service", "logs", "app_web"))
    for options in (
        ("--mount", "type=bind,src=/var/run/docker.sock,dst=/s"),
        ("--mount", "src=v,dst=/v,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/"),
        ("--cap-add", "SYS_ADMIN"),
        ("--network", "host"),
    ):
        assert "permission host.access" in alice.error(*CREATE, "-d", *options, *SLEEP)
    assert "container.exec" in alice.error("exec", container_of(alice, "app_web"), "true")
    assert "service.create" in alice.error(*CREATE, "-d", *label(BANK), *SLEEP)
    assert "node.schedule" in alice.error("run", "-d", *SLEEP)
    bob = member(cluster, "bob", "restricted-control", BANK)
    assert [bob(kind, "ls", "-q") for kind in ("service", "secret")] == ["", ""]
    assert "app" not in bob("stack", "ls")
    assert "secret not found" in bob.error(*CREATE, "-d", "--secret", "key", *SLEEP)


def test_view_only_sees_and_changes_nothing(cluster, alice):
    """It gets no join token, either."""
    viewer = member(cluster, "vera", "view-only", SHOP)
    assert viewer("stack", "services", "-q", "app") == alice("stack", "services", "-q", "app")
    assert "Data" not in viewer.inspect("secret", "key")["Spec"]
    for command, action in (
        (("service", "update", "-d", "--force", "app_web"), "service.update"),
        (("secret", "rm", "key"), "secret.remove"),
        (("cp", f"{container_of(alice, 'app_web')}:/run/secrets/key", "-"), "container.copy-from"),
        (("swarm", "unlock-key"), "swarm.unlock-key"),
    ):
        assert f"vera lacks the permission {action}" in viewer.error(*command)
    done = viewer.run("swarm", "join-token", "worker")
    assert "SWMTKN" not in done.stdout + done.stderr


def test_full_control_reaches_the_node_but_not_the_cluster(cluster, alice):
    """It can share its collection, too."""
    frank = member(cluster, "frank", "full-control", SHOP)
    assert frank("exec", container_of(alice, "app_web"), "cat", "/run/secrets/key") == "sesame"
    frank(*CREATE, "--name", "agent", "--mount", "type=bind,src=/etc,dst=/host,ro", *SLEEP)
    frank("service", "rm", "agent")
    assert "node.update" in frank.error("node", "promote", "w1")
    assert "swarm.update" in frank.error("swarm", "update", "--task-history-limit", "1")


def test_scheduler_reserves_a_node(cluster, alice):
    """Other teams' tasks leave it, and come back when it is shared again."""
    sam = member(cluster, "sam", "restricted-control", BANK)
    cluster.swarm("m1", "node", "update", "--collection", BANK, "w2")
    try:
        eventually(lambda: nodes_of(alice, "app_web") == ["w1"])
        assert alice("node", "ls", "--format", "{{.Hostname}}") == "w1"
        sam(*CREATE, "-d", "--name", "db", "--constraint", "node.hostname==w2", *SLEEP)
        pending = ("service", "ps", "--no-trunc", "--format", "{{.Error}}", "db")
        eventually(lambda: "missing permission node.schedule on 2 nodes" in sam(*pending))
        grant(cluster, "sam", "scheduler", BANK)
        sam("service", "update", "--force", "db")
        assert nodes_of(sam, "db") == ["w2"]
        sam("service", "rm", "db")
    finally:
        cluster.swarm("m1", "node", "update", "--collection", "/Shared", "w2")
    eventually(lambda: nodes_of(administrator(cluster), "app_web") == ["w1", "w2"])


@pytest.mark.parametrize("mode", ["replicated", "global"])
def test_waiting_ends_for_tasks_on_a_hidden_node(cluster, alice, mode):
    """An administrator's service of the shop runs on the manager, which she cannot see."""
    name = f"hidden-{mode}"
    options = ("--name", name, "--mode", mode, "--constraint", "node.role==manager")
    cluster.swarm("m1", *CREATE, "-q", "--collection", SHOP, *options, *SLEEP)
    change = ("--replicas", "2") if mode == "replicated" else ("--label-add", "a=b")
    assert "converged" in alice("service", "update", "--no-resolve-image", *change, name)
    assert "m1" not in alice("node", "ls", "--format", "{{.Hostname}}").split()
    alice("service", "rm", name)


def test_waits_name_only_what_the_reader_may_see(cluster, alice):
    """The task of an administrator's service waits for the manager, which she cannot see."""
    options = ("--name", "held", "--constraint", "node.role==manager", "--mount", "src=held,dst=/h")
    cluster.swarm("m1", *CREATE, "-q", "--collection", SHOP, *options, *SLEEP)
    assert alice.api("GET", "/services/held/waits") == []
    cluster.swarm("m1", "service", "update", "-d", "--reserve-memory", "9000G", "held")
    path = "/services/held/waits"
    eventually(lambda: any(wait["Kind"] == "node" for wait in alice.api("GET", path)))
    waits = {wait["Kind"]: wait for wait in alice.api("GET", path)}
    assert (waits["node"]["Blocks"], waits["successor"]["Blocks"]) == (["place"], ["stop"])
    assert waits["node"]["Objects"] == [{"Type": "volume", "ID": "held", "Name": "held"}]
    assert waits["node"]["Reason"] == ""
    assert [found["ID"] for found in waits["successor"]["Objects"]] == waits["node"]["Tasks"]
    auditor = user(cluster, "auditor", "view-only", "/")
    errors = ("service", "ps", "--no-trunc", "--format", "{{.Error}}", "held")
    assert "is on node m1" in auditor(*errors)
    assert f"is on node {cluster.nodes('m1')['m1']['ID']}" in alice(*errors)
    (wait,) = (wait for wait in auditor.api("GET", path) if wait["Kind"] == "node")
    assert [found["Name"] for found in wait["Objects"]] == ["held", "m1"]
    assert "is on node m1" in wait["Reason"]
    cluster.swarm("m1", "role", "create", "inspect", "--action", "service.inspect")
    found = user(cluster, "inspector", "inspect", SHOP).api("GET", path)
    assert [(wait["Kind"], wait["Tasks"], wait["Objects"]) for wait in found] == [
        (kind, [], []) for kind in sorted(waits)
    ]
    assert alice.inspect("service", "held")["UpdateStatus"]["Cause"] == "in-progress"
    alice("service", "rm", "held")


def test_an_author_without_the_service_s_volume_is_refused(cluster, alice):
    """The worker would reject the new task. Only it knows the volume's collection."""
    cluster.swarm("m1", "volume", "create", "--node", "w1", "rows")
    options = ("--name", "db", "--constraint", "node.hostname==w1", "--mount", "src=rows,dst=/r")
    cluster.swarm("m1", *CREATE, "-q", "--collection", SHOP, *options, *SLEEP)
    update = ("service", "update", "--no-resolve-image", "--env-add", "A=1", "db")
    assert "volume.use on volume rows, which service db mounts" in alice.error(*update)
    assert nodes_of(alice, "db") == ["w1"]
    move = ("volume", "update", "--node", "w1", "rows", "--collection")
    assert cluster.swarm("m1", *move, SHOP).stderr == ""
    assert "converged" in alice(*update)
    assert "task db.1." in cluster.swarm("m1", *move, BANK).stderr
    alice("service", "rm", "db")

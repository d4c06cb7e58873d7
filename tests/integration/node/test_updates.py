"""Rolling updates of real containers: what a version that dies soon after its start may do."""

from functools import partial

import pytest

pytestmark = pytest.mark.long

DIES = ("sh", "-c", "sleep 1; exit 3")
# It ends with the first task that dies, but not before, however long a busy machine takes.
TAKES_ONE = ("--update-parallelism", "1", "--update-monitor", "1m")


@pytest.fixture
def node(shared_node):
    """These tests share a node."""
    return shared_node


def _status(node, name):
    """Return where the update is; until the orchestrator has looked at the service, nowhere."""
    status = node.api.services.get(name).attrs.get("UpdateStatus")
    return status or {"State": "", "Message": ""}


def _watch_until_paused(node, name, eventually):
    """Follow an update; return how many of the old tasks ran at the worst, and all messages."""
    old = set(node.running(name))
    least, said = len(old), set()

    def is_paused():
        nonlocal least
        status = _status(node, name)
        said.add(status["Message"])
        least = min(least, len(old & set(node.running(name))))
        return status["State"] == "paused"

    eventually(is_paused, what="the update is paused")
    return least, said


@pytest.mark.parametrize(("order", "kept"), [("stop-first", 9), ("start-first", 10)])
def test_a_version_that_dies_after_a_second_takes_no_more_than_the_first_batch(
    node, eventually, order, kept
):
    """Nine of ten stay, with start-first all; the status says that the first is observed."""
    node.create("web", "--replicas", "10", "--update-order", order, *TAKES_ONE)
    node.wait_running("web", 10)

    node.docker("service", "update", "--detach", "--args", " ".join(map(repr, DIES)), "web")

    least, said = _watch_until_paused(node, "web", eventually)
    assert least == kept
    assert any("monitoring the canary until " in message for message in said)


def test_a_paused_update_survives_what_spares_the_tasks(node, eventually):
    """Labels, another scale and an update without changes leave it paused, with its way back."""
    node.create("web", "--replicas", "3", "--env", "VERSION=1", *TAKES_ONE)
    node.wait_running("web", 3)
    node.docker("service", "update", "--detach", "--args", " ".join(map(repr, DIES)), "web")
    _watch_until_paused(node, "web", eventually)
    status = _status(node, "web")

    node.docker("service", "update", "--detach", "--label-add", "a=b", "web")
    node.docker("service", "scale", "--detach", "web=4")
    node.docker("service", "update", "--detach", "web")

    assert _status(node, "web") == status
    node.docker("service", "rollback", "--detach", "web")
    eventually(lambda: _status(node, "web")["State"] == "rollback_completed")
    assert len(node.running("web")) == 4
    running = [t for t in node.tasks("web") if t["Status"]["State"] == "running"]
    assert {tuple(t["Spec"]["ContainerSpec"]["Args"]) for t in running} == {("sleep", "1000")}


def test_a_label_chooses_docker_s_way(node, eventually):
    """Each step follows the one before at once, though the first has an hour to be observed."""
    label = ("--label", "swarm.update.canary=false")
    node.create("web", "--replicas", "5", "--update-monitor", "1h", *label)
    old = node.wait_running("web", 5)

    node.docker("service", "update", "--detach", "--env-add", "VERSION=2", "web")

    eventually(lambda: len(new := node.running("web")) == 5 and not old.keys() & new.keys())


def test_our_client_writes_the_label(node):
    """`--update-canary=false` is the label; another word in the label is refused."""
    node.create("web")

    node.host.exec("swarm", "service", "update", "--detach", "--update-canary=false", "web")

    labels = node.api.services.get("web").attrs["Spec"]["Labels"]
    assert labels == {"swarm.update.canary": "false"}
    refused = node.docker(
        *("service", "update", "--detach", "--label-add", "swarm.update.canary=no", "web"),
        check=False,
    )
    assert "use true or false" in refused.stderr


SPARING = (
    ("--update-monitor", "100ms"),  # so that the client comes back soon
    ("--constraint-add", "node.role==manager"),
    ("--constraint-add", "node.hostname!=elsewhere"),
    ("--constraint-rm", "node.role==manager"),
    ("--replicas-max-per-node", "5"),
    ("--replicas-max-per-node", "0"),
    ("--placement-pref-add", "spread=node.labels.zone"),
    ("--placement-pref-rm", "spread=node.labels.zone"),
    ("--update-parallelism", "2", "--rollback-order", "start-first"),
    ("--endpoint-mode", "vip"),
    ("--label-add", "a=b"),
    (),
)


def _make_bare(node):
    """Create a service by the shortest request that the API takes."""
    spec = {
        "Name": "web",
        "TaskTemplate": {"ContainerSpec": {"Image": "bb:1", "Args": ["sleep", "1000"]}},
        "Mode": {"Replicated": {"Replicas": 2}},
    }
    api = node.api.api  # a session of requests, which adds nothing
    api.post(f"{api.base_url}/services/create", json=spec).raise_for_status()


def _make_full(node):
    """Create a service with the stock client, which sends more."""
    node.create("web", "--replicas", "2", "--publish", "8080:80", "--restart-delay", "1s")


@pytest.mark.parametrize("make", [_make_bare, _make_full])
def test_updates_that_tasks_already_meet_restart_none_and_end(node, make):
    """The stock client comes back from each, and the same containers run."""
    make(node)
    before = node.wait_running("web", 2)

    for flags in SPARING:
        said = node.docker("service", "update", *flags, "web").stdout
        assert "converged" in said, flags
        assert node.running("web") == before, flags


def test_a_version_is_tried_by_steps_and_brought_back(node, eventually):
    """One task gets it and the update waits; what `history` lists first can be had again."""
    swarm = partial(node.host.exec, "swarm", "service")
    node.create("web", "--replicas", "3", "--env", "VERSION=1")
    node.wait_running("web", 3)
    (first,) = swarm("history", "-q", "web").stdout.split()
    again = ("--update-steps", "1,pause,50%", "--update-monitor", "100ms")
    swarm("update", "--detach", "--env-add", "VERSION=2", *again, "web")
    eventually(lambda: _status(node, "web")["State"] == "paused")
    counts = dict.fromkeys(swarm("history", "--format", "{{.Tasks}}", "web").stdout.split())
    assert list(counts) == ["1", "2"]

    swarm("update", "--detach", "--resume", "web")
    eventually(lambda: _status(node, "web")["State"] == "completed")
    swarm("rollback", "--detach", "--to", first, "web")

    eventually(lambda: _status(node, "web")["State"] == "rollback_completed")
    running = [t for t in node.tasks("web") if t["Status"]["State"] == "running"]
    assert [t["Spec"]["ContainerSpec"]["Env"] for t in running] == [["VERSION=1"]] * 3


SHOWS = (
    "readlink /proc/self/ns/pid; head -c 3 /dev/mine | wc -c; "
    "test -w /proc/sys/vm/swappiness && echo writable; exec sleep 1000"
)


def test_services_have_of_their_node_what_the_cluster_allows(node, eventually):
    """Devices, its processes, everything; before that a sentence says what to type."""
    create = partial(node.host.exec, "swarm", "service", "create", "--detach", "--name", "tool")
    wanted = ("--privileged", "--device", "/dev/zero:/dev/mine", "--pid", "host")
    refused = create(*wanted, "bb:1", "sh", "-c", SHOWS, check=False)
    command = "swarm update --allow privileged,devices,host-pid"
    assert command in refused.stderr

    node.host.exec(*command.split())
    create(*wanted, "bb:1", "sh", "-c", SHOWS)

    node.wait_running("tool", 1)
    own = node.host.exec("readlink", "/proc/self/ns/pid").stdout.strip()
    service = node.api.services.get("tool")
    eventually(
        lambda: b"".join(service.logs(stdout=True)).split() == [own.encode(), b"3", b"writable"]
    )

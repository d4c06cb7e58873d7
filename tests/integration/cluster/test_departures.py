"""Daemons that restart or stall, and hosts that shut down, with real containers."""

import os
import signal
import time

import pytest

pytestmark = pytest.mark.long

# Logs each stop signal to a volume, with whether the service `peer` could be reached at that time.
_STOPS = (
    'stop() {{ printf "GET / HTTP/1.0\\r\\n\\r\\n" | nc -w 5 peer 80 | tail -n 1 >> /data/log; '
    "echo got {signal} >> /data/log; {then}; }}; trap stop {signal}; "
    "echo started >> /data/log; while :; do sleep 0.1; done"
)
_WEB = "trap 'exit 0' TERM; httpd -f -p 80 -h /www & wait $!"


@pytest.fixture(scope="module")
def formed(make_cluster, rootfs):
    """A manager and two workers that have the image, and a network."""
    cluster = make_cluster("dep", 1, 2, is_formed=True)
    for name in ("m1", "w1", "w2"):
        cluster.docker(name, "import", str(rootfs), "bb:1")
    cluster.docker("m1", "network", "create", "-d", "overlay", "--attachable", "net")
    return cluster


@pytest.fixture
def cluster(formed, eventually):
    """The cluster with all nodes ready; services are removed afterwards."""
    eventually(lambda: {_status(formed, n)["State"] for n in ("m1", "w1", "w2")} == {"ready"})
    yield formed
    for name in ("m1", "w1", "w2"):
        if formed.host(name).daemon is None:
            formed.lab.start(name)
    for service in formed.api("m1", "GET", "/services"):
        formed.api("m1", "DELETE", f"/services/{service['ID']}")
    eventually(lambda: not formed.api("m1", "GET", "/tasks"), what="all tasks are gone")


def _status(cluster, name):
    return cluster.nodes("m1")[name]["Status"]


def _create(cluster, name, *options, script=_WEB):
    common = ("--name", name, "--no-resolve-image", "--network", "net", "-q")
    cluster.swarm("m1", "service", "create", *common, *options, "bb:1", "sh", "-c", script)


def _tasks(cluster, service):
    return cluster.api("m1", "GET", f'/tasks?filters={{"service":["{service}"]}}')


def _served(cluster, service):
    """Count the tasks to which the name of a service leads, as a container on m1 sees it."""
    container = cluster.docker("m1", "ps", "-q", "-f", "name=watcher").stdout.split()[0]
    lookup = ("exec", container, "nslookup", "-type=a", f"tasks.{service}.")
    lines = cluster.docker("m1", *lookup, check=False).stdout.splitlines()
    return sum(line.startswith("Address") and "127.0.0.11" not in line for line in lines)


def _log(cluster, host, volume):
    path = cluster.api(host, "GET", f"/volumes/{volume}")["Mountpoint"]
    return cluster.host(host).exec("cat", f"{path}/log").stdout.splitlines()


@pytest.mark.capability("daemon restarts")
def test_a_stopped_daemon_keeps_its_tasks_while_they_answer(cluster, eventually):
    """Nothing is replaced; only the container that exits meanwhile leaves the load balancer."""
    _create(cluster, "watcher", "--constraint", "node.hostname==m1")
    _create(cluster, "web", "--replicas", "4", "--constraint", "node.role==worker")
    before = cluster.pids("m1")
    w1 = cluster.nodes("m1")["w1"]["ID"]
    victim = next(pid for (node, _), pid in before.items() if node == w1)

    cluster.lab.kill_daemon("w1", "TERM")
    assert "swarmd is restarting" in _status(cluster, "w1")["Message"]
    time.sleep(5.0)  # Longer than the heartbeat timeout.
    assert cluster.pids("m1") == before
    eventually(lambda: _served(cluster, "web") == 4, within=30, what="all tasks are served")

    cluster.host("w1").exec("kill", "-KILL", str(victim))
    eventually(lambda: _served(cluster, "web") == 3, within=30, what="the dead task is not served")

    cluster.lab.start("w1")
    eventually(lambda: _served(cluster, "web") == 4, what="the dead task is replaced")
    assert len(before.items() & cluster.pids("m1").items()) == len(before) - 1
    stand_ins = ["pgrep", "-f", "standin/program[.]py"]
    eventually(lambda: not cluster.host("w1").exec(*stand_ins, check=False).stdout, within=30)


def test_a_host_that_dies_during_a_restart_leaves_the_load_balancers(cluster, eventually):
    """Its tasks are still not replaced: it may be back within the minute."""
    _create(cluster, "watcher", "--constraint", "node.hostname==m1")
    _create(cluster, "web", "--replicas", "2", "--constraint", "node.role==worker")
    before = cluster.pids("m1")
    cluster.lab.kill_daemon("w1", "TERM")
    cluster.lab.cut("w1")
    try:
        eventually(lambda: _served(cluster, "web") == 1, within=30, what="w1 gets no traffic")
        assert cluster.pids("m1") == before
    finally:
        cluster.lab.heal()
    eventually(lambda: _served(cluster, "web") == 2, within=30, what="w1 gets traffic again")


def test_a_restart_of_the_only_manager_replaces_nothing(cluster, eventually):
    """Neither its own tasks nor those of the workers, which had no leader meanwhile."""
    _create(cluster, "web", "--replicas", "3")
    before = cluster.pids("m1")
    cluster.lab.kill_daemon("m1", "TERM")
    time.sleep(4.0)
    cluster.lab.start("m1")
    _create(cluster, "everywhere", "--mode", "global")
    eventually(lambda: len(cluster.pids("m1")) == 6, what="all nodes work again")
    assert before.items() <= cluster.pids("m1").items()


@pytest.mark.parametrize("daemon", ["running", "killed"])
def test_a_shutdown_stops_each_container_with_its_signal(cluster, eventually, daemon):
    """Networks and volumes still work then, a task moves, and restart policies hold at boot."""
    _create(cluster, "peer", "--constraint", "node.hostname==m1")
    on_w1 = ("--constraint", "node.hostname==w1", "--stop-grace-period", "4s", "--mount")
    polite = _STOPS.format(signal="USR1", then="exit 0")
    mount = f"src=polite-{daemon},dst=/data"
    _create(cluster, "polite", *on_w1, mount, "--stop-signal", "SIGUSR1", script=polite)
    stubborn = _STOPS.format(signal="TERM", then=":")
    _create(cluster, "stubborn", *on_w1, f"src=stubborn-{daemon},dst=/data", script=stubborn)
    _create(cluster, "web", "--replicas", "2", "--constraint", "node.role==worker")
    run = ("run", "-d", "--name", "alone", "--restart", "unless-stopped", "--network", "net")
    options = ("--stop-signal", "USR1", "-v", f"alone-{daemon}:/data")
    cluster.docker("w1", *run, *options, "bb:1", "sh", "-c", polite)
    if daemon == "killed":
        cluster.lab.kill_daemon("w1")

    cluster.lab.reboot("w1")

    page = "hello from swarm"
    for volume, name in (("polite", "USR1"), ("stubborn", "TERM"), ("alone", "USR1")):
        expected = ["started", page, f"got {name}", "started"]
        eventually(lambda v=volume: len(_log(cluster, "w1", f"{v}-{daemon}")) > 3, what=volume)
        assert _log(cluster, "w1", f"{volume}-{daemon}") == expected
    ended = [t["Status"] for t in _tasks(cluster, "stubborn") if t["DesiredState"] == "shutdown"]
    assert [(one["State"], one["ContainerStatus"]["ExitCode"]) for one in ended] == [
        ("shutdown", 137)
    ]
    w2 = cluster.nodes("m1")["w2"]["ID"]
    assert [t["NodeID"] for t in _tasks(cluster, "web") if t["DesiredState"] == "running"] == [
        w2
    ] * 2
    cluster.docker("w1", "rm", "-f", "alone")


def test_a_shutdown_without_a_manager_waits_for_the_drain_timeout_only(cluster, eventually):
    """The host is cut off, and its container still gets its signal."""
    options = ("--constraint", "node.hostname==w1", "--label", "swarm.drain.timeout=1s")
    script = "trap 'echo stopped > /data/log; exit 0' TERM; sleep 999 & wait"
    _create(cluster, "db", *options, "--mount", "src=cut,dst=/data", script=script)
    cluster.lab.cut("w1")
    try:
        cluster.lab.reboot("w1")
    finally:
        cluster.lab.heal()
    assert _log(cluster, "w1", "cut") == ["stopped"]
    eventually(lambda: [t["Status"]["State"] for t in _tasks(cluster, "db")].count("running") == 1)


def test_start_first_drain_is_refused_for_a_task_with_a_local_volume(cluster):
    """Its successor has to wait for the node with the data."""
    _create(cluster, "db", "--mount", "src=db,dst=/data")
    node = _tasks(cluster, "db")[0]["NodeID"]
    drain = ("m1", "node", "drain", "--wait", "--start-first", node)
    try:
        done = cluster.swarm(*drain, check=False)
        assert [task["DesiredState"] for task in _tasks(cluster, "db")] == ["running"]
        assert (done.returncode, "that would stop db" in done.stderr) == (1, True)
        assert "service db: 1 task cannot move" in cluster.swarm(*drain, "--force").stderr
    finally:
        cluster.swarm("m1", "node", "update", "--availability", "active", node)


def test_a_node_that_returns_keeps_what_was_not_replaced(cluster, eventually):
    """Its global task and its database stay; the replicated task that has moved is stopped."""
    _create(cluster, "everywhere", "--mode", "global")
    _create(cluster, "db", "--constraint", "node.hostname==w2", "--mount", "src=db,dst=/data")
    _create(cluster, "web", "--replicas", "3")
    w2 = cluster.nodes("m1")["w2"]["ID"]
    web = {task["ID"] for task in _tasks(cluster, "web")}
    kept = {k: pid for k, pid in cluster.pids("m1").items() if k[0] == w2 and k[1] not in web}
    assert len(kept) == 2
    daemon = cluster.host("w2").daemon.pid
    os.kill(daemon, signal.SIGSTOP)
    try:
        eventually(lambda: _status(cluster, "w2")["State"] == "down", what="w2 is down")
        eventually(lambda: len(_tasks(cluster, "db")) == 2, what="a successor waits")
    finally:
        os.kill(daemon, signal.SIGCONT)
    eventually(lambda: len(cluster.docker("w2", "ps", "-q").stdout.split()) == 2)
    assert {k: pid for k, pid in cluster.pids("m1").items() if k[0] == w2} == kept
    assert len(_tasks(cluster, "db")) == 1

"""Three versions of swarmd in one lab. The tests build on each other.

*Former* is the last release, which may have the present feature level, and in other runs each
earlier release. *Next* is a copy of this checkout with another level, which adds a field to
containers and so concerns workers, too.
"""

import itertools
import os
import shutil
import threading
from contextlib import contextmanager
from unittest import mock

import pytest

from lab.engine import EngineRefusedError
from proto.errors import SwarmError
from proto.levels import (
    ACCESS_LEVEL,
    FEATURE_LEVEL,
    IMAGE_STORE_LEVEL,
    PROXY_LEVEL,
    REPLICATION_LEVEL,
    UNCONFIRMED_LEVEL,
)
from tests.support.bundles import Bundle
from tests.support.packages import PACKAGES, ROOT
from tests.support.releases import (
    LAST_RELEASE,
    LAST_RELEASE_LEVEL,
    extract_release,
    list_release_parameters,
)

UNGATED_COMMIT = "7c2bdb07"
OLDER_LEVELS = {
    UNGATED_COMMIT: 3,
    "69c3d727": PROXY_LEVEL,
    "de41b6a1": REPLICATION_LEVEL,
    "fa885199": UNCONFIRMED_LEVEL,
}
LEVELS = OLDER_LEVELS | {LAST_RELEASE: LAST_RELEASE_LEVEL}
PRESENT = ROOT
MANAGERS = ("m1", "m2", "m3")
NEXT_LEVEL = FEATURE_LEVEL + 1
COLOURED = {
    "Name": "coloured",
    "Mode": {"Replicated": {"Replicas": 0}},
    "TaskTemplate": {"ContainerSpec": {"Image": "bb:1", "Colour": "red"}},
}


@pytest.fixture(scope="module", params=list_release_parameters(*OLDER_LEVELS))
def commit(request):
    """The commit of the former version."""
    return request.param


@pytest.fixture(scope="module")
def former(tmp_path_factory, commit):
    """The code of the former version."""
    return extract_release(commit, tmp_path_factory.mktemp("former"))


@pytest.fixture(scope="module")
def is_behind(commit):
    """Whether the former version lacks the present feature level."""
    return LEVELS[commit] < FEATURE_LEVEL


@pytest.fixture(scope="module")
def coming(tmp_path_factory):
    """The code of the next version."""
    folder = tmp_path_factory.mktemp("next")
    for package in PACKAGES:
        shutil.copytree(ROOT / package, folder / package)
    levels, specs = folder / "proto/levels.py", folder / "proto/objects/spec.py"
    entry = f'    {NEXT_LEVEL}: FeatureLevel(("ContainerSpec.colour",), {NEXT_LEVEL}),\n'
    levels.write_text(levels.read_text().replace("\n}\n", f"\n{entry}}}\n"))
    before, name, rest = specs.read_text().partition("class ContainerSpec(")
    specs.write_text(before + name + rest.replace("\n\n\n", '\n    colour: str = ""\n\n\n', 1))
    return folder


def using(code):
    """Let the daemons that are started meanwhile run some version."""
    needs_calls = not any((code / "proto").rglob("linux.py"))
    path = f"{code}:{ROOT}/tests/long/migration/oldcalls" if needs_calls else str(code)
    return mock.patch.dict(os.environ, PYTHONPATH=path)


@pytest.fixture(scope="module")
def cluster(make_cluster, commit, former, rootfs):
    """A cluster of the former version, with a task on each node."""
    with using(former):
        cluster = make_cluster(f"upg{LEVELS[commit]}", 3, 1, is_formed=True)
    # On a busy machine a restart takes longer than three heartbeats.
    cluster.swarm("m1", "update", "--dispatcher-heartbeat", "20s")
    for name in (*MANAGERS, "w1"):
        cluster.docker(name, "import", str(rootfs), "bb:1")
    cluster.swarm("m1", "network", "create", "-d", "overlay", "back")
    cluster.swarm("m1", "secret", "create", "password", "-", data="sesame")
    create(cluster, "everywhere", "--mode", "global")
    return cluster


def prepare_downgrade(host):
    """Do what the package does before a release starts again; the daemon is stopped."""
    host.exec(*host._daemon_command(["--prepare-downgrade"]))


def create(cluster, name, *options):
    """Create a service with a network and a secret, and wait until it runs."""
    uses = ("--network", "back", "--secret", "password", "--init", "bb:1", "sleep", "10000")
    cluster.swarm("m1", "service", "create", "--name", name, *options, *uses)


@pytest.fixture(scope="module")
def install(cluster, former, eventually):
    """Restart the daemon of a host with some version, and wait until it has a session."""

    def restart(name, code, *, works=True):
        host = cluster.host(name)
        if host.daemon is not None:
            cluster.lab.kill_daemon(name, "TERM")
        if code == former:
            prepare_downgrade(host)
        sessions = host.log.read_text().count("session_opened")
        with using(code):
            cluster.lab.start(name)
        if works:
            eventually(lambda: host.log.read_text().count("session_opened") > sessions)

    return restart


def has_risen(cluster, level):
    """Tell whether the cluster has this level, by the words of `swarm doctor`."""
    return f"the cluster has level {level}" in cluster.swarm("m1", "doctor", check=False).stdout


@contextmanager
def nothing_lost(cluster):
    """Keep writing; then each manager has all that was acknowledged, and no task has ended."""
    tasks, acknowledged, done = cluster.pids("m1"), set(), threading.Event()

    def write():
        for name in itertools.islice(itertools.cycle(MANAGERS), 10_000):
            if done.wait(0.05):
                return
            config = {"Name": os.urandom(8).hex(), "Data": "eA=="}
            try:
                acknowledged.add(cluster.api(name, "POST", "/configs/create", config)["ID"])
            except (SwarmError, OSError):
                continue  # This manager is the one that restarts.

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        done.set()
        writer.join()
    assert acknowledged
    for name in MANAGERS:
        assert acknowledged <= {one["ID"] for one in cluster.api(name, "GET", "/configs")}
    assert tasks.items() <= cluster.pids("m1").items()


def test_a_newer_worker_works_for_older_managers(cluster, install, former):
    """And it may go back."""
    with nothing_lost(cluster):
        install("w1", PRESENT)
        create(cluster, "on-newer", "--constraint", "node.hostname==w1")
        install("w1", former)


def test_requests_pass_between_versions_with_and_without_the_gate(cluster, install, commit, former):
    """They are forwarded and relayed both ways, and `swarm audit` names the older managers."""
    container = cluster.api("w1", "GET", "/containers/json")[0]["Id"]
    for newer, asked in (("w1", "m2"), ("m2", "m2")):
        install(newer, PRESENT)
        assert cluster.docker(asked, "exec", container, "echo", "hello").stdout == "hello\n"
        cluster.docker(asked, "cp", __file__, f"{container}:/copy")
        cluster.swarm(asked, "config", "create", f"by-{newer}", "-", data="x")
        shown = cluster.swarm(newer, "audit", check=False)
        assert "container.copy-to" in shown.stdout
        is_named = "its version has no audit log" in shown.stderr
        assert is_named == (newer == "m2" and commit == UNGATED_COMMIT)
        install(newer, former)
    said = cluster.swarm("m1", "audit", check=False).stderr
    assert ("no audit log" in said) == (commit == UNGATED_COMMIT)


def test_managers_may_go_back_until_the_last_one_is_upgraded(
    cluster, install, commit, former, is_behind
):
    """The former version reads what a newer leader has written, snapshots included."""
    cluster.swarm("m1", "update", "--snapshot-interval", "50")
    with nothing_lost(cluster):
        install("m1", PRESENT)
        if is_behind:  # The leader is older, and ignores the setting.
            assert cluster.swarm("m1", "update", "--refuse-harm=true", check=False).returncode
        install("m2", PRESENT)
        install("m3", former)  # From here on a newer manager leads.
        create(cluster, "mixed", "--mode", "global")
        said = cluster.swarm("m1", "doctor", check=False).stdout
        assert f"the cluster has level {LEVELS[commit]}." in said
        assert (f"m3: The cluster stays at feature level {LEVELS[commit]}" in said) == is_behind
        install("m2", former)
        install("m2", PRESENT)


def test_the_level_rises_with_the_last_manager(cluster, install, eventually, is_behind):
    """The older worker goes on and gets tasks, but becomes a manager only if it has the level."""
    with nothing_lost(cluster):
        install("m3", PRESENT)
        eventually(lambda: has_risen(cluster, FEATURE_LEVEL))
        create(cluster, "on-older", "--constraint", "node.hostname==w1")
    assert (
        cluster.swarm("m2", "exec", "on-older", "cat", "/run/secrets/password").stdout == "sesame"
    )
    if is_behind:
        refused = cluster.swarm("m1", "node", "promote", "w1", check=False)
        assert "upgrade swarmd on it" in refused.stderr
    else:
        cluster.swarm("m1", "node", "promote", "w1")
        eventually(lambda: cluster.is_manager("w1"))
        cluster.swarm("m1", "node", "demote", "w1")
        eventually(lambda: not cluster.is_manager("w1"))


def test_an_older_worker_gets_tasks_of_a_collection_if_it_knows_those(cluster, commit, eventually):
    """Otherwise it could not keep volumes and containers apart, nor serve a user's `exec`."""
    knows = LEVELS[commit] >= ACCESS_LEVEL
    cluster.swarm("m1", "collection", "create", "/Shared/shop")
    options = ("--name", "owned", "--mode", "global", "--init", "--collection", "/Shared/shop")
    tasks = len(cluster.pids("m1"))
    cluster.swarm("m1", "service", "create", *options, "bb:1", "sleep", "10000")
    nodes = cluster.swarm("m1", "service", "ps", "--format", "{{.Node}}", "owned").stdout
    assert sorted(nodes.split()) == ([*MANAGERS, "w1"] if knows else list(MANAGERS))
    cluster.swarm("m1", "service", "rm", "owned")
    eventually(lambda: len(cluster.pids("m1")) == tasks)
    cluster.swarm("m1", "user", "create", "alice", "--admin")
    folder = cluster.lab.data / "alice"
    cluster.swarm("m1", "client", "create", "alice", "--user", "alice", "-o", str(folder))
    container = cluster.api("w1", "GET", "/containers/json")[0]["Id"]
    status, text = Bundle(folder).ask(cluster.host("m1"), "GET", f"/containers/{container}/json")
    assert (status, "needs feature level 7" in text) == ((200, False) if knows else (400, True))


def test_an_older_worker_gets_tasks_of_the_image_store_if_it_knows_that(
    cluster, commit, eventually
):
    """Otherwise it could not fetch their image."""
    knows = LEVELS[commit] >= IMAGE_STORE_LEVEL
    hosts = [*MANAGERS, "w1"] if knows else list(MANAGERS)
    cluster.swarm("m2", "image", "tag", "bb:1", "stored:1")
    cluster.swarm("m2", "image", "publish", "stored:1")
    options = ("--name", "stored", "--mode", "global", "--init")
    created = cluster.swarm("m1", "service", "create", *options, "stored:1", "sleep", "10000")
    assert ("1 of the nodes cannot use the image store" in created.stderr) != knows
    nodes = cluster.swarm("m1", "service", "ps", "--format", "{{.Node}}", "stored").stdout
    assert sorted(nodes.split()) == hosts
    refused = cluster.swarm("m2", "image", "publish", "--node", "w1", "bb:1", check=False)
    assert ("upgrade swarmd" in refused.stderr) != knows
    tasks = len(cluster.pids("m1"))
    cluster.swarm("m1", "service", "rm", "stored")
    eventually(lambda: len(cluster.pids("m1")) == tasks - len(hosts))


def test_an_older_machine_joins_as_a_worker_only(cluster, install, is_behind):
    """If it lacks the level, a join as a manager is refused, and leaves no node behind."""
    cluster.swarm("w1", "leave")
    cluster.swarm("m1", "node", "rm", "--force", "w1")
    tokens = cluster.tokens("m1")
    if is_behind:
        assert "upgrade swarmd on it" in cluster.join_refused("w1", "m1", tokens["Manager"])
    assert "w1" not in cluster.nodes("m1")
    cluster.join("w1", "m1", tokens["Worker"])
    install("w1", PRESENT)


def test_the_former_version_opens_the_state_only_at_its_level(cluster, install, former, is_behind):
    """Otherwise it changes nothing, so the present one goes on."""
    with nothing_lost(cluster):
        install("m3", former, works=not is_behind)
        assert cluster.state("m3") == ("error" if is_behind else "active")
        install("m3", PRESENT)


def test_nothing_newer_is_stored_while_a_node_would_lose_it(cluster, install, coming, eventually):
    """A setting of containers waits for the workers. One that was down is refused afterwards."""
    with nothing_lost(cluster):
        for name in MANAGERS:
            install(name, coming)
    with pytest.raises(EngineRefusedError, match=f"colour requires feature level {NEXT_LEVEL}"):
        cluster.api("m1", "POST", "/services/create", COLOURED)
    cluster.swarm("m1", "update", "--dispatcher-heartbeat", "3s")
    cluster.lab.kill_daemon("w1")
    eventually(lambda: has_risen(cluster, NEXT_LEVEL))
    cluster.api("m1", "POST", "/services/create", COLOURED)
    install("w1", PRESENT, works=False)
    eventually(lambda: "upgrade swarmd on it" in str(cluster.api("w1", "GET", "/info")["Warnings"]))
    install("w1", coming)


def test_a_downgrade_is_refused_with_a_sentence(cluster, install, coming):
    """For the node's own files, and for the log if somebody removes the mark of those."""
    with pytest.raises(SwarmError, match="a downgrade would lose data"):
        install("m3", PRESENT)
    (cluster.host("m3").state / "feature-level").unlink()
    install("m3", PRESENT, works=False)
    assert "a downgrade would lose data" in cluster.api("m3", "GET", "/info")["Swarm"]["Error"]
    install("m3", coming)
    spec = cluster.api("m3", "GET", "/services/coloured")["Spec"]
    assert spec["TaskTemplate"]["ContainerSpec"]["Colour"] == "red"

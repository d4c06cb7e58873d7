"""A cluster of the first release, which had other modules and no feature levels, is upgraded."""

import subprocess

import pytest

from lab.host import Host
from proto.levels import FEATURE_LEVEL
from tests.long.migration.test_upgrade import MANAGERS, PRESENT, has_risen, nothing_lost, using
from tests.support.packages import ROOT

RELEASE = "dd60347"
START = "from manager.daemon.main import main"
"""The module that today's `swarmd` imports."""


@pytest.fixture(autouse=True)
def _without_instance(monkeypatch):
    """The release lacks the option --instance, and an upgrade keeps the command line."""
    usual = Host._daemon_command

    def build_command(host, options):
        command = usual(host, options)
        position = command.index("--instance")
        return command[:position] + command[position + 2 :]

    monkeypatch.setattr(Host, "_daemon_command", build_command)


def test_tasks_images_and_volumes_stay(make_cluster, rootfs, eventually, tmp_path):
    """The nodes are upgraded one by one, managers first. Then the new features work."""
    archive = subprocess.check_output(["git", "archive", RELEASE], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", tmp_path], input=archive, check=True)
    (tmp_path / "node").mkdir()
    (tmp_path / "node/__init__.py").touch()
    (tmp_path / "node/start.py").write_text(START)
    with using(tmp_path):
        cluster = make_cluster("first", 3, 1, is_formed=True)
    hosts = (*MANAGERS, "w1")
    cluster.docker("m1", "swarm", "update", "--dispatcher-heartbeat", "20s")
    for name in hosts:
        cluster.docker(name, "import", str(rootfs), "bb:1")
    cluster.docker(
        *("m1", "service", "create", "--detach", "--no-resolve-image", "--name=app"),
        *("--mode=global", "--mount=source=data,target=/data", "--stop-signal=KILL", "bb:1"),
        *("sh", "-c", "echo started >>/data/log; wc -l </data/log; exec sleep 10000"),
    )
    eventually(lambda: len(cluster.pids("m1")) == len(hosts))
    tasks = cluster.pids("m1")

    def upgrade(name):
        log = cluster.host(name).log
        cluster.lab.kill_daemon(name, "TERM")
        sessions = log.read_text().count("session_opened")
        with using(PRESENT):
            cluster.lab.start(name)
        eventually(lambda: log.read_text().count("session_opened") > sessions)

    def read_starts():
        logs = cluster.swarm("m1", "service", "logs", "--raw", "app", check=False).stdout
        return sorted(logs.split())

    for name in MANAGERS:
        upgrade(name)
    eventually(lambda: has_risen(cluster, FEATURE_LEVEL))
    with nothing_lost(cluster):
        upgrade("w1")
    assert cluster.pids("m1") == tasks
    eventually(lambda: read_starts() == ["1"] * len(hosts))

    cluster.swarm("m1", "network", "create", "-d", "overlay", "back")
    cluster.swarm("m1", "secret", "create", "password", "-", data="sesame")
    additions = ("--network-add=back", "--secret-add=password", "--update-parallelism=0")
    cluster.swarm("m1", "service", "update", "--no-resolve-image", *additions, "app")
    eventually(lambda: read_starts().count("2") == len(hosts))

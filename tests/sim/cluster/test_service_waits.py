"""The exit code of a command for one service is a manager's verdict."""

import contextlib
import time
from types import SimpleNamespace
from unittest import mock

import pytest
from msgspec.structs import replace

from cli.commands.services import wait

from . import containers
from .cluster import open_cluster
from .play import Player

_CREATE = "service create --no-resolve-image --name web"


@contextlib.contextmanager
def _open(size="1 0"):
    """In this cluster, a container with the variable LIFE fails after so many seconds."""
    usual = containers._Runtime._script

    def script(runtime, config):
        lives = [float(entry[5:]) for entry in config.env if entry.startswith("LIFE=")]
        found = usual(runtime, config)
        return replace(found, run_seconds=lives[0], exit_code=3) if lives else found

    with open_cluster(1) as cluster, mock.patch.object(containers._Runtime, "_script", script):
        Player(cluster).perform(f"cluster {size}")
        yield cluster


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ("-e LIFE=1 --restart-delay 1s", "its tasks keep ending: task: non-zero exit (3)"),
        ("-e LIFE=1 --mode replicated-job --restart-condition none", "non-zero exit (3)"),
        ("--constraint node.labels.a==b --update-timeout 20s", "did not start within 20 s"),
    ],
)
def test_create_fails_with_its_service(options, words):
    """A script gets the reason, and does not wait for ever."""
    with _open() as cluster:
        outcome = cluster.run("n1", f"{_CREATE} {options} web:1")
        assert (outcome.code, words in outcome.errors) == (1, True), outcome.errors


def test_only_a_new_version_is_monitored():
    """A restart has no canary, and returns when its tasks serve."""
    with _open() as cluster:

        def measure(line):
            began = cluster.loop.time()
            assert "converged" in cluster.require("n1", line)
            return cluster.loop.time() - began

        assert measure(f"{_CREATE} --replicas 3 web:1") >= 5
        before = {found.task for found in cluster.list_running("web")}
        assert measure("service restart web") < 5
        after = {found.task for found in cluster.list_running("web")}
        assert len(after - before) == 3
        assert measure("service update --no-resolve-image --env-add A=1 web") >= 10
        assert measure("service scale web=0") < 5
        assert not cluster.list_running("web")


def test_paused_update_fails_unless_a_step_asks_for_the_pause():
    """Somebody must decide."""
    with _open() as cluster:
        cluster.require("n1", f"{_CREATE} --replicas 2 web:1")
        update = "service update --no-resolve-image --env-add"
        assert "paused as asked" in cluster.require(
            "n1", f"{update} A=1 --update-steps 1,pause web"
        )
        outcome = cluster.run("n1", f"{update} LIFE=1 web")
        assert (outcome.code, "service update paused: " in outcome.errors) == (1, True)


def test_crash_during_a_change_of_the_leader_fails_the_command():
    """The task's node has nobody to tell for a while."""
    with _open("3 0") as cluster:
        pending = [cluster.loop.time() + 2]

        def sleep(seconds):
            if pending and cluster.loop.time() >= pending[0]:
                pending.clear()
                Player(cluster).perform("after 0 unplug n1 for 100")
            time.sleep(seconds)

        options = "-e LIFE=4 --restart-delay 100ms --constraint node.hostname==n3"
        with mock.patch.object(wait, "time", SimpleNamespace(sleep=sleep)):
            outcome = cluster.run("n2", f"{_CREATE} {options} web:1")
        assert (outcome.code, "keep ending" in outcome.errors) == (1, True), outcome.errors

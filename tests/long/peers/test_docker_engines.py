"""The helper that starts Docker. The first run downloads a Debian tree."""

import subprocess

import pytest

from lab.cgroups import named
from lab.processes import wait_for
from proto.errors import RuntimeFailedError
from tests.long.peers.docker_swarm.engines import IMAGE, docker_engines
from tests.long.peers.docker_swarm.measure import Api
from tests.support import needs


def test_a_single_engine_runs_and_builds(make_docker):
    """It is Docker 26.1 with buildx, is in no swarm, and answers on its socket from outside."""
    (engine,) = make_docker(swarm=False)
    info = Api(engine.socket)("GET", "/info")
    assert info["ServerVersion"].startswith("26.1.")
    assert info["Swarm"]["LocalNodeState"] == "inactive"
    dockerfile = f"FROM {IMAGE}\nRUN echo built >/note\n"
    engine.host.exec("sh", "-c", 'echo "$0" | docker buildx build --tag built -', dockerfile)
    assert engine.docker("run", "--rm", "built", "cat", "/note") == "built\n"


def test_a_swarm_runs_a_service_and_leaves_nothing():
    """A killed daemon comes back; processes, cgroups, files and links end with the block."""
    needs.root()
    with docker_engines(1, 1) as engines:
        manager, worker = engines
        worker.kill()
        worker.start()
        manager.docker(
            *("service", "create", "--detach", "--name", "idle", "--mode", "global"),
            *("--no-resolve-image", IMAGE, "sleep", "1000"),
        )
        wait_for(
            lambda: all(engine.docker("ps", "--quiet") for engine in engines),
            "the tasks did not start",
            seconds=90,
            poll_seconds=0.2,
        )
        daemons = [engine.daemon for engine in engines]
        cgroups = [engine.host.cgroup_parent.lstrip("/") for engine in engines]
        assert [list(named(name)) for name in cgroups] == [[name] for name in cgroups]
    assert not any(daemon.is_alive for daemon in daemons)
    assert [found for name in cgroups for found in named(name)] == []
    assert not manager.host.root.parent.exists()
    links = subprocess.run(["ip", "link"], capture_output=True, text=True, check=True).stdout
    assert "docker_gwbridge" not in links


def test_a_failed_start_shows_the_log_and_leaves_no_cgroup():
    """The log is gone afterwards, so the error has its end."""
    needs.root()
    before = set(named("swarm-lab-docker-"))
    with (
        pytest.raises(RuntimeFailedError, match="unknown flag: --no-such-option"),
        docker_engines(options=["--no-such-option"]),
    ):
        pytest.fail("dockerd started")
    assert set(named("swarm-lab-docker-")) <= before

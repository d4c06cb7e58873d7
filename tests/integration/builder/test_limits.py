"""A build cannot hurt its node: limits, cancellation, crashes and a full disk."""

import sys

import pytest

from tests.integration.builder.conftest import build_node
from tests.integration.node.conftest import eventually

MIB = 1 << 20
OPTIONS = (
    *("--build-memory", "400m", "--build-pids-limit", "40"),
    *("--build-disk-limit", "20m", "--build-cache-size", "12m"),
)
WRITE = "RUN dd if=/dev/zero of=/{} bs=1M count={}"


@pytest.fixture(scope="module")
def node():
    """A node with low limits and a small disk."""
    with build_node(*OPTIONS, disk_bytes=100 * MIB) as found:
        yield found


def _builder_pid(node):
    return node.host.exec("pgrep", "-f", "engine.build.main", check=False).stdout.strip()


def test_builder_and_steps_yield_to_the_rest_of_the_node(node):
    """The kernel kills a step first, then the builder."""
    node.build("FROM bb:1\nRUN cat /proc/self/oom_score_adj > /score")
    assert node.sh("cat /score") == "1000\n"
    pid = _builder_pid(node)
    assert node.host.exec("cat", f"/proc/{pid}/oom_score_adj").stdout == "500\n"
    assert "/build/builder" in node.host.exec("cat", f"/proc/{pid}/cgroup").stdout


@pytest.mark.parametrize(
    ("instruction", "message"),
    [
        ("RUN dd if=/dev/zero of=/dev/null bs=600M count=1", "--build-memory"),
        ("RUN for i in $(seq 60); do sleep 60 & done", "can't fork"),
        (WRITE.format("big", 30), "--build-disk-limit"),
        (
            "RUN --mount=type=cache,target=/c dd if=/dev/zero of=/c/all bs=64k; sleep 600",
            "reserved for the cluster's state",
        ),
        ("RUN truncate -s 1000G /sparse", "reserved for the cluster's state"),
    ],
    ids=["memory", "processes", "step", "reserve", "sparse"],
)
def test_a_step_ends_at_a_limit(node, instruction, message):
    """The same builder goes on afterwards, and the disk is free again."""
    node.build("FROM bb:1")
    pid = _builder_pid(node)
    assert message in node.build(f"FROM bb:1\n{instruction}", fails=True)
    node.wait_until_clean()
    assert sum(record["Size"] for record in node.cache()) <= 12 * MIB
    assert _builder_pid(node) == pid


def test_cache_keeps_the_most_recently_used_steps(node):
    """Each step takes 5 MiB, and the limit is 12."""
    for name in ("a", "b", "a", "c"):
        node.build(f"FROM bb:1\n{WRITE.format(name, 5)}")
    kept = {record["Description"] for record in node.cache() if record["Size"] > MIB}
    assert kept == {WRITE.format("a", 5), WRITE.format("c", 5)}


@pytest.mark.parametrize("victim", ["client", "builder", "daemon"])
def test_a_killed_process_leaves_nothing_behind(node, victim):
    """The step is killed at once, and a step of an earlier build is still cached."""
    base = f"FROM bb:1\nRUN cat /proc/sys/kernel/random/uuid > /{victim}\n"
    node.build(base)
    built = node.image()["Id"]
    node.cache()  # This waits until the index is stored.
    context = node.context(base + "RUN --mount=from=bb:1,target=/m touch /junk && sleep 7004")
    with node.begin_build(context) as build:
        eventually(lambda: node.is_running(7004))
        assert node.api.containers.list(all=True) == []
        if victim == "client":
            build.kill()
        elif victim == "builder":
            node.host.exec("kill", "-KILL", _builder_pid(node))
        else:
            node.host.kill_daemon()
        build.communicate(timeout=60)
    assert build.returncode != 0
    eventually(lambda: not node.is_running(7004), what="the step has been killed")
    if victim == "daemon":
        eventually(lambda: not _builder_pid(node), what="the builder has ended")
        node.start_daemon(*OPTIONS)
    node.wait_until_clean()
    node.build(base)
    assert node.image()["Id"] == built


def test_a_full_disk_refuses_builds_and_can_be_pruned(node):
    """The builder has to start on the full disk."""
    node.build(f"FROM bb:1 AS a\n{WRITE.format('d', 5)}\nFROM scratch\nCOPY --from=a /www /")
    node.cache()
    node.host.exec("kill", "-KILL", _builder_pid(node))
    eventually(lambda: not (node.host.run / "build").exists())
    filler = node.host.state / "filler"
    node.host.exec("dd", "if=/dev/zero", f"of={filler}", "bs=64k", check=False)
    assert node.api.api.prune_builds(all=True)["SpaceReclaimed"] >= 5 * MIB
    node.host.exec("sh", "-c", f"cat /dev/zero >>{filler}", check=False)
    assert "no space left on device" in node.build("FROM bb:1\nRUN true", fails=True)
    node.wait_until_clean()
    node.host.exec("rm", str(filler))


def test_steps_run_in_user_namespaces(node):
    """Layers have the IDs of the image, not those of the step's range."""
    node.host.root.chmod(0o711)
    node.host.kill_daemon("TERM")
    node.start_daemon(*OPTIONS, "--userns-remap", "default")
    node.build("""FROM bb:1
RUN ! grep -q 4294967295 /proc/self/uid_map && touch /own && chown 12:13 /own
RUN --mount=type=cache,target=/c --mount=target=/src cp /src/Dockerfile /c
RUN ip route | grep -q default
""")
    own = node.layers()[1]["own"]
    assert (own.uid, own.gid) == (12, 13)
    node.wait_until_clean()


IDLE = """
import asyncio, sys
from node.main import compose
from node.settings.options import parse_options
from proto.clock import SystemClock
from worker.runtime.linux import cgroups

async def main():
    node = await compose(parse_options(sys.argv[1:]), SystemClock())
    assert not any(name.startswith("worker.build.host") for name in sys.modules)
    builds = node.builds
    builds.idle_seconds = 0
    for _ in range(2):
        async with builds.use() as path:
            await asyncio.sleep(0.05)
            assert path.exists() and cgroups.directories(cgroups.detect(), builds.settings.cgroup)
        while path.parent.exists():
            await asyncio.sleep(0.01)
        assert not path.exists()
        assert not cgroups.directories(cgroups.detect(), builds.settings.cgroup)
    await node.close()

asyncio.run(main())
"""


def test_an_idle_builder_ends_and_starts_again(node):
    """It is not stopped while it is in use, and its cgroups go with it."""
    host = node.host
    host.kill_daemon("TERM")
    options = (f"--state-dir={host.state}", f"--run-dir={host.run}", "--instance=")
    done = host.exec(sys.executable, "-c", IDLE, *options, f"--cgroup-parent={host.cgroup_parent}")
    assert done.stdout.count("builder_stopped") == 2
    node.start_daemon(*OPTIONS)

"""Many containers come and go, and nothing grows."""

import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from lab.engine import HostEngine
from lab.footprint import read_host_footprint
from proto.volumes.trashwire import TRASH_PATH
from tests.support.repetitions import choose_count

CYCLES = choose_count(120, 1000)
AT_ONCE = 4
# The daemon keeps the last events, and its allocator some room: they are full by then.
WARMING = min(1000, CYCLES // 3)
GROWN_KIB_MAX = 6 * 1024
IMAGE = "bb:1"


def never_started(engine, name):
    """A container that is only created."""
    engine("POST", f"/containers/create?name={name}", {"Image": IMAGE, "Cmd": ["true"]})
    engine("DELETE", f"/containers/{name}")


def with_volume(engine, name):
    """One that ends by itself, with an anonymous volume, on a network of its own kind."""
    body = {
        "Image": IMAGE,
        "Cmd": ["sh", "-c", "echo written >/data/file"],
        "Volumes": {"/data": {}},
        "HostConfig": {"NetworkMode": "inner"},
    }
    engine("POST", f"/containers/create?name={name}", body)
    engine("POST", f"/containers/{name}/start")
    assert engine("POST", f"/containers/{name}/wait")["StatusCode"] == 0
    engine("DELETE", f"/containers/{name}?v=1")


def removed_by_itself(engine, name):
    """One of `docker run --rm`, with a limit for its log."""
    log = {"Type": "json-file", "Config": {"max-size": "10k"}}
    body = {
        "Image": IMAGE,
        "Cmd": ["echo", "said"],
        "HostConfig": {"AutoRemove": True, "LogConfig": log},
    }
    engine("POST", f"/containers/create?name={name}", body)
    engine("POST", f"/containers/{name}/start")


def killed(engine, name):
    """One that runs, with a published port and a command beside it, and is removed by force."""
    body = {
        "Image": IMAGE,
        "Cmd": ["sleep", "1000"],
        "ExposedPorts": {"80/tcp": {}},
        "HostConfig": {"PublishAllPorts": True},
    }
    engine("POST", f"/containers/create?name={name}", body)
    engine("POST", f"/containers/{name}/start")
    command = engine("POST", f"/containers/{name}/exec", {"Cmd": ["true"]})["Id"]
    engine("POST", f"/exec/{command}/start", {"Detach": True})
    engine("DELETE", f"/containers/{name}?force=1")


KINDS = (never_started, with_volume, removed_by_itself, killed)


def run(socket, numbers):
    """Take containers of all kinds through their lives, some at once."""

    def cycle(number):
        KINDS[number % len(KINDS)](HostEngine(socket), f"c{number}")

    with ThreadPoolExecutor(AT_ONCE) as pool:
        list(pool.map(cycle, numbers))


def purge_trash(engine):
    """Delete the anonymous volumes with data, which outlive their containers."""
    engine(
        "POST",
        f"{TRASH_PATH}/purge",
        {"Volumes": [r["ID"] for r in engine("GET", TRASH_PATH)["Volumes"]]},
    )


def things_of(host):
    """Count what containers could leave behind: a name for each kind, and how many there are."""
    inner = host.enter(["sh", "-c", "nft list ruleset | wc -l; ip netns | wc -l"])
    rules, namespaces = subprocess.check_output(inner, text=True).split()
    own = Path(f"/proc/{host.init_pid}/ns/pid").readlink()
    processes = 0
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                processes += (entry / "ns/pid").readlink() == own
            except OSError:
                continue  # it has just ended
    daemon = Path(f"/proc/{host.daemon.pid}")
    return {
        "rules": int(rules),
        "named namespaces": int(namespaces),
        "processes": processes,
        "descriptors": len(list((daemon / "fd").iterdir())),
        "files": sum(1 for place in (host.state, host.run) for _ in place.rglob("*")),
        "footprint": read_host_footprint(host.init_pid, host.cgroup_parent),
    }


def memory_kib(host):
    """Return the memory that the daemon has for itself."""
    text = Path(f"/proc/{host.daemon.pid}/smaps_rollup").read_text()
    return sum(int(kib) for kib in re.findall(r"^Private_\w+: +(\d+) kB", text, re.MULTILINE))


@pytest.mark.repeated
def test_nothing_grows(idle_node, eventually):
    """Whatever a container needed is gone with it, and the daemon stays as small as it was."""
    host = idle_node.host
    HostEngine(host.socket)("POST", "/networks/create", {"Name": "inner"})

    def left():
        return HostEngine(host.socket)("GET", "/containers/json?all=1")

    run(host.socket, range(WARMING))
    eventually(lambda: not left(), what="all containers are removed")
    purge_trash(HostEngine(host.socket))
    before, memory = things_of(host), memory_kib(host)
    run(host.socket, range(WARMING, CYCLES))
    eventually(lambda: not left(), what="all containers are removed")
    purge_trash(HostEngine(host.socket))

    def grown():
        now = things_of(host)
        said = now.pop("footprint").difference(before["footprint"])
        said += [f"{name}: {before[name]} -> {now[name]}" for name in now
                 if now[name] > before[name]]  # fmt: skip
        kib = memory_kib(host)
        return said + ([f"memory: {memory} -> {kib} KiB"] if kib > memory + GROWN_KIB_MAX else [])

    # Threads that wait for work, and idle connections, end a moment later.
    # The daemon's periodic work opens files for a moment, so one look without growth is enough.
    deadline = time.monotonic() + 90
    while (found := grown()) and time.monotonic() < deadline:
        time.sleep(0.05)
    assert not found, "\n".join(
        ["after all containers were removed there is more than before:", *found]
    )

"""Asks a service without pause while it is scaled and rolled, and while a worker loses its power.

`run.py [--connections 100000] [--rounds 5] [--seconds 20]`. A lab has a manager and three workers.
A container asks the service `web` by its address on a network, and a machine outside asks all nodes
at the published port; each request takes a connection of its own.

1. Five rounds, and more until there were 100,000 connections: from 2 tasks to 10 and back, a
   rolling update that starts tasks first, and one that stops them first with 3 tasks. No request
   may fail.
2. The power of a worker with a third of 6 tasks is cut. Requests may fail only if they began before
   the leader had known for 1.5 s.

Prints one line of JSON, and lines about what happens to stderr. The exit code is 0 if it all held.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec

from lab.engine import HostEngine
from lab.image import make_rootfs_tar
from lab.lab import Lab

CLIENT = Path(__file__).with_name("client.py")
CALLERS, PORT, PUBLISHED = 8, 80, 8080
WITHIN_SECONDS = 60.0
STALE_SECONDS_MAX = 1.5
SERVE = ("sh", "-c", "mkdir -p /w; hostname > /w/index.html; exec httpd -f -p 80 -h /w")
CHECK = "printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc localhost 80 | grep -q '200 OK'"


class Failure(msgspec.Struct, frozen=True):
    """A request that was not answered; `begun` and `ended` in seconds of the monotonic clock."""

    begun: float
    ended: float
    reason: str


class Traffic(msgspec.Struct):
    """What became of all requests of a while."""

    answered: int = 0
    failures: list[Failure] = []


def say(text: str) -> None:
    """Tell whoever waits what happens."""
    print(f"{time.monotonic():.1f} {text}", file=sys.stderr, flush=True)


class Swarm:
    """The lab, with the requests that its steps need."""

    def __init__(self, lab: Lab) -> None:
        """Use a lab that is up."""
        self.lab = lab

    def api(self, url: str) -> Any:
        """Read something from the manager."""
        return HostEngine(self.lab.host("m1").socket)("GET", url)

    def docker(self, *arguments: str, host: str = "m1") -> None:
        """Run the stock client against a host."""
        subprocess.run(
            ["docker", "-H", f"unix://{self.lab.host(host).socket}", *arguments],
            env={**os.environ, "DOCKER_CONFIG": str(self.lab.data / "docker-config")},
            check=True,
            stdout=subprocess.DEVNULL,
            timeout=WITHIN_SECONDS,
        )

    def running(self, service: str) -> list[dict[str, Any]]:
        """Return the tasks of a service that run and are to run."""
        found = HostEngine(self.lab.host("m1").socket)("GET", "/tasks")
        service_id = self.api(f"/services/{service}")["ID"]
        return [
            task
            for task in found
            if task["ServiceID"] == service_id
            and task["Status"]["State"] == task["DesiredState"] == "running"
        ]

    def update(self, *arguments: str, replicas: int) -> None:
        """Change the service, and wait until the update is complete and all tasks run."""
        say(f"service update {' '.join(arguments)}")
        self.docker("service", "update", "-d", *arguments, "web")

        def is_done() -> bool:
            status = self.api("/services/web").get("UpdateStatus", {}).get("State", "")
            if status in {"paused", "rollback_paused"}:
                raise SystemExit(f"the update of web is {status}")
            return status in {"", "completed"} and len(self.running("web")) == replicas

        wait(is_done, f"web is updated by {arguments}")


def wait(condition: Callable[[], object], what: str) -> None:
    """Wait until a condition holds."""
    deadline = time.monotonic() + WITHIN_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"not within {WITHIN_SECONDS} s: {what}")
        time.sleep(0.05)


@contextlib.contextmanager
def traffic(swarm: Swarm, seen: Traffic) -> Iterator[None]:
    """Let both clients ask meanwhile; add what they say to `seen` at the end."""
    (client,) = swarm.running("client")
    pid = client["Status"]["ContainerStatus"]["PID"]
    (address,) = {
        found["Addr"].partition("/")[0]
        for found in swarm.api("/services/web")["Endpoint"]["VirtualIPs"]
        if found["NetworkID"] == swarm.api("/networks/app")["Id"]
    }
    nodes = [swarm.lab.host(name).address for name in ("m1", "w1", "w2")]
    program = (sys.executable, "-I", str(CLIENT), str(CALLERS))
    inside = swarm.lab.host("m1").enter(
        ["nsenter", "-t", str(pid), "-n", *program, str(PORT), address]
    )
    outside = swarm.lab.switch().enter([*program, str(PUBLISHED), *nodes])
    with contextlib.ExitStack() as stack:
        clients = [
            stack.enter_context(
                subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            )
            for command in (inside, outside)
        ]
        for one in clients:
            assert one.stdout is not None
            assert one.stdout.readline() == "ready\n"
        try:
            yield
        finally:
            for one in clients:
                assert one.stdin is not None
                one.stdin.close()
                one.stdin = None
            for one in clients:
                *failed, answered = one.communicate(timeout=WITHIN_SECONDS)[0].splitlines()
                seen.answered += int(answered)
                for line in failed:
                    begun, ended, reason = line.split(maxsplit=2)
                    seen.failures.append(Failure(float(begun), float(ended), reason))


def change(swarm: Swarm) -> None:
    """Scale the service and roll it in both orders."""
    swarm.update("--replicas", "10", replicas=10)
    swarm.update("--replicas", "2", replicas=2)
    swarm.update("--force", "--update-order", "start-first", replicas=2)
    swarm.update("--replicas", "3", replicas=3)
    swarm.update("--force", "--update-order", "stop-first", replicas=3)
    swarm.update("--replicas", "2", replicas=2)


def lose_power(swarm: Swarm, seen: Traffic, seconds: float) -> float:
    """Cut the power of w3 while clients ask; return when the leader knew of it."""
    (node_id,) = (
        node["ID"] for node in swarm.api("/nodes") if node["Description"]["Hostname"] == "w3"
    )
    with traffic(swarm, seen):
        time.sleep(seconds / 2)
        swarm.lab.host("w3").cut_power()
        say("w3 has lost its power")
        wait(lambda: swarm.api(f"/nodes/{node_id}")["Status"]["State"] == "down", "w3 is down")
        known = time.monotonic()
        say("the leader knows")
        time.sleep(seconds / 2)
    return known


def prepare(swarm: Swarm, directory: Path) -> None:
    """Create the network, the service and the container that asks."""
    archive = directory / "rootfs.tar"
    make_rootfs_tar(archive)
    for name in ("m1", "w1", "w2", "w3"):
        swarm.docker("import", str(archive), "bb:1", host=name)
    swarm.docker("network", "create", "-d", "overlay", "app")
    create = ("service", "create", "-d", "--network", "app", "--stop-grace-period", "2s")
    swarm.docker(
        *(*create, "--name", "web", "--replicas", "2", "--publish", f"{PUBLISHED}:{PORT}"),
        *("--constraint", "node.role==worker", "--update-delay", "0s"),
        *("--health-cmd", CHECK, "--health-interval", "300ms", "bb:1", *SERVE),
    )
    at = ("--constraint", "node.role==manager")
    swarm.docker(*create, "--name", "client", *at, "bb:1", "sleep", "100000")
    wait(lambda: len(swarm.running("web")) == 2, "web runs")
    wait(lambda: swarm.running("client"), "client runs")


def torture(swarm: Swarm, options: argparse.Namespace) -> bool:
    """Run both parts, print the figures, and tell whether all held."""
    changing, rounds = Traffic(), 0
    while rounds < options.rounds or changing.answered < options.connections:
        with traffic(swarm, changing):
            change(swarm)
        rounds += 1
        say(f"round {rounds}: {changing.answered} answered, {len(changing.failures)} failed")
        for failure in changing.failures[:20]:
            say(f"failed: {failure}")
    swarm.update("--replicas", "6", replicas=6)
    lost = Traffic()
    nodes = {node["ID"]: node["Description"]["Hostname"] for node in swarm.api("/nodes")}
    tasks = swarm.running("web")
    share = sum(nodes[task["NodeID"]] == "w3" for task in tasks) / len(tasks)
    known = lose_power(swarm, lost, options.seconds)
    late = [one for one in lost.failures if one.begun > known + STALE_SECONDS_MAX]
    for failure in (*changing.failures, *late)[:20]:
        say(f"failed: {failure}")
    print(
        json.dumps(
            {
                "name": "traffic",
                "rounds": rounds,
                "answered": changing.answered,
                "failed": len(changing.failures),
                "power_answered": lost.answered,
                "power_failed": len(lost.failures),
                "power_failed_late": len(late),
                "power_share": round(share, 2),
                "last_failure_s": round(
                    max((one.begun for one in lost.failures), default=known) - known, 2
                ),
            }
        )
    )
    return not changing.failures and not late and bool(lost.failures)


def main() -> int:
    """Make the lab, run, and take it down."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--connections", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=20.0, help="how long to ask around a cut")
    options = parser.parse_args()
    lab = Lab(f"traffic{os.getpid()}")
    try:
        lab.up(1, 3, is_formed=True)
        with tempfile.TemporaryDirectory() as directory:
            swarm = Swarm(lab)
            prepare(swarm, Path(directory))
            return 0 if torture(swarm, options) else 1
    finally:
        lab.down()


if __name__ == "__main__":
    sys.exit(main())

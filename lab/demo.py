"""`make demo`: shows a cluster of three managers and two workers, and which failures it survives.

The nodes are the hosts of a lab (`swarm lab`), so they run in namespaces on this machine. The last
step checks that the demo has left nothing behind. Every step says what it proves, and checks it. If
a check fails, the demo says why and ends with exit code 1.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import quote

from lab import example
from lab.engine import HostEngine
from lab.footprint import Footprint, read_host_footprint, read_machine_footprint
from lab.host import Host
from lab.lab import Lab
from proto.errors import NotFoundError, RuntimeFailedError, SwarmError

_CONVERGE_SECONDS_MAX = 90.0
_POLL_SECONDS = 0.05
_PORT = 8080
_FETCH = (
    "import sys,urllib.request as r;"
    "sys.stdout.write(r.urlopen(sys.argv[1],timeout=5).read().decode())"
)
_LOCKED = "Swarm is encrypted and needs to be unlocked"
_LOG_LINES_MAX = 10


def _now() -> float:
    return time.monotonic()  # noqa: TID251 -- a person watches


class Demo:
    """Runs commands on the lab's hosts, prints them, and checks their effect."""

    def __init__(self, name: str) -> None:
        """Use the lab with this name. Nothing is made yet."""
        self.lab = Lab(name)
        self._started = _now()

    # ------------------------------------------------------------ output

    def say(self, what: str, proves: str) -> None:
        """Print the heading of a step."""
        elapsed = _now() - self._started
        bold, plain = ("\033[1m", "\033[0m") if sys.stdout.isatty() else ("", "")
        print(f"\n{bold}[{elapsed:5.1f} s] {what}{plain}\n         proves: {proves}", flush=True)

    def check(self, is_true: bool, claim: str) -> None:  # noqa: FBT001 -- reads as an assertion
        """Print that a claim is true, or end the demo if it is not."""
        if not is_true:
            raise RuntimeFailedError(f"check failed: {claim}")
        print(f"  ok: {claim}", flush=True)

    # ------------------------------------------------------------ commands

    def machine(self, *arguments: str) -> None:
        """Run `swarm lab …` on the machine, and print the command and its output."""
        command = ["lab", *arguments, "--name", self.lab.name]
        self._show("$", command, _run([str(Path(sys.executable).parent / "swarm"), *command]))
        # The command has changed the lab's state on the disk, so read the state again.
        self.lab = Lab(self.lab.name)

    def swarm(self, on: str, *arguments: str, check: bool = True, stdin: str = "") -> str:
        """Run `swarm …` on a host as a user would, and print the command and its output."""
        host = self.lab.running(on)
        done = _run(
            host.enter(["swarm", *arguments]), check=check, stdin=stdin, env=host.environment
        )
        self._show(f"{on}$", list(arguments), done)
        return done

    def quietly(self, on: str, *arguments: str) -> str:
        """Run `swarm …` on a host, and print nothing."""
        host = self.lab.running(on)
        return _run(host.enter(["swarm", *arguments]), env=host.environment)

    def _show(self, prompt: str, arguments: list[str], printed: str) -> None:
        said = " ".join(f"'{word}'" if " " in word else word for word in arguments)
        print(f"  {prompt} swarm {said.replace(str(self.lab.data), '…')}")
        print("".join(f"  {line}\n" for line in printed.splitlines()), end="", flush=True)

    def api(self, on: str, url: str) -> Any:
        """Return what a host's daemon answers to a GET request."""
        return HostEngine(self.lab.host(on).socket)("GET", url)

    def running(self, on: str, service: str = "web") -> dict[str, tuple[str, int]]:
        """Return the running tasks of a service: each ID with the host's name and a process ID."""
        names = {n["ID"]: n["Description"].get("Hostname", "") for n in self.api(on, "/nodes")}
        wanted = quote(json.dumps({"service": [service], "desired-state": ["running"]}))
        return {
            task["ID"]: (names[task["NodeID"]], task["Status"]["ContainerStatus"]["PID"])
            for task in self.api(on, f"/tasks?filters={wanted}")
            if task["Status"]["State"] == "running"
        }

    def wait_for(self, what: str, condition: Callable[[], bool]) -> float:
        """Wait until a condition is true; return how many seconds that took."""
        started = _now()
        while True:
            try:
                if condition():
                    return _now() - started
            except SwarmError as error:
                what = f"{what} ({error.message})"
            if _now() - started > _CONVERGE_SECONDS_MAX:
                raise RuntimeFailedError(f"timed out after {_CONVERGE_SECONDS_MAX:.0f} s: {what}")
            time.sleep(_POLL_SECONDS)

    def wait_for_replicas(self, on: str, replicas: int, *, not_on: str = "") -> float:
        """Wait until so many tasks run, none of them on `not_on`; return the seconds it took."""

        def is_so() -> bool:
            running = self.running(on).values()
            return len(running) == replicas and not_on not in dict(running)

        return self.wait_for(f"{replicas} tasks are running", is_so)

    def wait_until_ready(self, on: str, name: str) -> None:
        """Wait until a node is ready, and reachable if it is a manager."""

        def is_so() -> bool:
            nodes = {node["Description"].get("Hostname"): node for node in self.api(on, "/nodes")}
            manager = nodes[name].get("ManagerStatus") or {"Reachability": "reachable"}
            return (nodes[name]["Status"]["State"], manager["Reachability"]) == (
                "ready",
                "reachable",
            )

        self.wait_for(f"{name} is back", is_so)

    def spread(self, on: str) -> dict[str, int]:
        """Count the running tasks by host."""
        return dict(sorted(Counter(host for host, _ in self.running(on).values()).items()))

    def fetch(self, address: str, page: str = "index.html") -> str:
        """Return the page at an address, fetched by a client that is none of the nodes."""
        return _run(
            self.lab.switch().enter([sys.executable, "-c", _FETCH, f"http://{address}/{page}"])
        )


def _run(
    command: list[str], *, check: bool = True, stdin: str = "", env: dict[str, str] | None = None
) -> str:
    done = subprocess.run(
        command, input=stdin, env=env, capture_output=True, text=True, timeout=90, check=False
    )
    if check and done.returncode:
        raise RuntimeFailedError(f"{' '.join(command)}: {(done.stderr or done.stdout).strip()}")
    return done.stdout + done.stderr


# ---------------------------------------------------------------- the steps


def form(demo: Demo) -> dict[str, Footprint]:
    """Make the cluster, and show its image.

    Returns:
        The kernel objects on each host, by its name, before any service runs.
    """
    demo.say("Three managers and two workers", "hosts in namespaces, each with its own swarmd")
    demo.machine("up", "--managers", "3", "--workers", "2")
    demo.swarm("m1", "node", "ls")

    demo.say("An image from the machine's busybox", "no registry or dockerd is needed")
    demo.swarm("m1", "image", "ls")
    hosts = [member.host for member in demo.lab.members()]
    # A node that has just joined creates its rules a moment later.
    demo.wait_for(
        "all nodes have the cluster's network state",
        lambda: all("table inet swarm_overlay" in footprint_of(host).tables for host in hosts),
    )
    return {host.name: footprint_of(host) for host in hosts}


def serve(demo: Demo) -> None:
    """Show a service on all hosts: its published port, its output and an update."""
    demo.say(
        "A service of ten replicas", "containers are spread over all nodes, including managers"
    )
    demo.swarm("m1", "network", "create", "app")
    demo.swarm(
        *("m1", "service", "create", "--name", "web", "--replicas", "10", "--network", "app"),
        *("--publish", f"{_PORT}:80", "--env", "VERSION=1", "--init", "--stop-grace-period", "1s"),
        *("--restart-delay", "1s", "--update-parallelism", "5", "--detach"),
        *("--update-monitor", "1s", "web:1"),
    )
    demo.wait_for_replicas("m1", 10)
    demo.swarm("m1", "service", "ps", "web")
    spread = demo.spread("m1")
    demo.check(set(spread.values()) == {2} and len(spread) == 5, f"two on each: {spread}")  # noqa: PLR2004 -- 10 on 5

    demo.say("The published port and the logs", "external clients get a response")
    clients = set()
    for member in demo.lab.members():
        page = demo.fetch(f"{member.host.address}:{_PORT}")
        demo.check(page == "hello from swarm\n", f"{member.host.address}:{_PORT} returns {page!r}")
        client = demo.fetch(f"{member.host.address}:{_PORT}", "cgi-bin/who").strip(" []\n")
        clients.add(client.removeprefix("::ffff:"))
    nodes = {member.host.address for member in demo.lab.members()}
    is_one = len(clients) == 1 and not clients & nodes
    demo.check(is_one, f"on every node, tasks see the client's source IP: {clients}")
    said = demo.swarm("w1", "node", "ls", check=False)
    demo.check("not a swarm manager" in said, "a worker rejects cluster commands")
    logs = demo.swarm("m2", "service", "logs", "web").splitlines()
    hosts = Counter(line.partition("|")[0].strip().rpartition("@")[2] for line in logs)
    said_all = all(line.endswith("web 1 is up") for line in logs)
    demo.check(said_all and hosts == spread, "m2 shows the logs of all tasks on all nodes")


def build(demo: Demo) -> None:
    """Deploy an application from its source folder, change it, and deploy it again."""
    demo.say("From a source folder to every node", "images are built and spread with no registry")
    folder = demo.lab.host("m1").state / "shop"
    example.write_example(folder)
    deploy = ("stack", "deploy", "--wait", "--quiet", "-c", str(folder / "compose.yml"), "shop")
    for page in (example.FILES[example.PAGE], "The shop has a sale\n"):
        (folder / example.PAGE).write_text(page)
        demo.swarm("m1", *deploy)
        pages = {demo.fetch(f"{node.host.address}:{example.PORT}") for node in demo.lab.members()}
        demo.check(pages == {page}, f"every node returns {page!r}")
    demo.swarm("m1", "image", "ls", "--cluster")
    demo.swarm("m1", "stack", "rm", "--wait", "shop")


def update(demo: Demo) -> None:
    """Replace all tasks of the service by a new version."""
    demo.say(
        "A rolling update", "five tasks are replaced and monitored for a second, then the rest"
    )
    old = set(demo.running("m1"))
    demo.swarm("m1", "service", "update", "--env-add", "VERSION=2", "--detach", "web")
    took = demo.wait_for(
        "ten new tasks",
        lambda: len(new := demo.running("m1")) == 10 and not old & set(new),  # noqa: PLR2004 -- all
    )
    demo.check(is_true=True, claim=f"ten new tasks are running, {took:.1f} s after the update")


def ask(demo: Demo) -> None:
    """Let a second service ask the first one for pages, from here to the end."""
    demo.say("A client service that calls web", "service discovery works by name across nodes")
    demo.swarm(
        *("m1", "service", "create", "--name", "client", "--network", "app", "--detach"),
        *("--constraint", "node.hostname==w2", "--stop-grace-period", "1s"),
        *("web:1", "ask", "web"),
    )
    demo.wait_for("web responds", lambda: _requests(demo)[0] > 0)


def _requests(demo: Demo) -> tuple[int, int]:
    """Return how many requests the asking service has made, and how many have failed."""
    lines = demo.quietly("m1", "service", "logs", "--raw", "client").split("\n")
    numbers = [line.split() for line in lines if line[:1].isdigit()]
    return (int(numbers[-1][0]), int(numbers[-1][1])) if numbers else (0, 0)


def tally(demo: Demo) -> None:
    """Say how many requests failed while nodes died, moved and were updated."""
    demo.say("The requests of client", "requests fail only when a node fails")
    counted = (0, 0)

    def is_told() -> bool:
        nonlocal counted
        counted = _requests(demo)
        return counted[0] > 0

    # The node of client may be on its way to the new leader.
    demo.wait_for("the complete logs of client", is_told)
    asked, failed = counted
    demo.check(asked > failed, f"{asked} requests since then, of which {failed} failed")
    demo.swarm("m1", "service", "rm", "client")


def lose_the_leader(demo: Demo) -> None:
    """Cut the leader's power, and bring it back."""
    demo.say(
        "The leader loses power", "another manager becomes leader, and the tasks are rescheduled"
    )
    demo.machine("kill", "m1")
    started = _now()
    demo.swarm("m2", "service", "create", "--name", "after", "--detach", "web:1")
    took = _now() - started
    demo.check(is_true=True, claim=f"the first write succeeded {took:.1f} s after the kill")
    more = demo.wait_for_replicas("m2", 10, not_on="m1")
    demo.check(
        is_true=True, claim=f"ten tasks are running without m1, {took + more:.1f} s after the kill"
    )
    demo.swarm("m2", "node", "ls")
    demo.swarm("m2", "service", "rm", "after")

    demo.say("m1 is powered on again", "m1 follows the new leader, and tasks do not move back")
    demo.machine("start", "m1")
    demo.wait_until_ready("m2", "m1")
    demo.check("m1" not in demo.spread("m2"), f"no task has moved: {demo.spread('m2')}")


def lose_a_worker(demo: Demo) -> None:
    """Cut a worker's power, and bring it back."""
    demo.say("A worker loses power", "its tasks are replaced on the other nodes")
    lost = demo.spread("m1")["w1"]
    started = _now()
    demo.machine("kill", "w1")
    demo.wait_for_replicas("m1", 10, not_on="w1")
    took = _now() - started
    demo.check(
        is_true=True, claim=f"its {lost} tasks are running elsewhere, {took:.1f} s after the kill"
    )
    demo.machine("start", "w1")
    demo.wait_until_ready("m1", "w1")
    demo.swarm("m1", "node", "ls")


def lose_a_daemon(demo: Demo) -> None:
    """Kill a worker's daemon, and check that the containers go on."""
    demo.say("kill -9 of a swarmd", "its containers keep running, and the next daemon adopts them")
    # A node that misses three heartbeats counts as down. On a busy machine the new daemon may need
    # far longer than the usual 3 s to start.
    demo.swarm("m1", "update", "--dispatcher-heartbeat", "20s")
    tasks = demo.running("m1") | demo.running("m1", "client")
    before = {task: where for task, where in tasks.items() if where[0] == "w2"}
    host = demo.lab.running("w2")
    demo.machine("kill", "--daemon", "w2")
    for _, pid in before.values():
        host.exec("kill", "-0", str(pid))
    page = demo.fetch(f"{host.address}:{_PORT}")
    demo.check(
        page == "hello from swarm\n", f"its {len(before)} containers are running and responding"
    )
    demo.machine("start", "w2")
    demo.wait_for(
        "w2 has adopted its containers",
        lambda: demo.api("w2", "/info")["ContainersRunning"] == len(before),
    )
    demo.check(
        before.items() <= (demo.running("m1") | demo.running("m1", "client")).items(),
        "the same tasks with the same processes",
    )
    demo.swarm("m1", "update", "--dispatcher-heartbeat", "1s")


def drain(demo: Demo) -> None:
    """Drain a node, and make it active again."""
    demo.say(
        "Drain a node", "its tasks move immediately; when it is active again it gets new tasks"
    )
    started = _now()
    demo.swarm("m1", "node", "update", "--availability", "drain", "m3")
    demo.wait_for_replicas("m1", 10, not_on="m3")
    took = _now() - started
    demo.check(is_true=True, claim=f"ten tasks are running without m3, after {took:.1f} s")
    demo.swarm("m1", "node", "update", "--availability", "active", "m3")
    demo.swarm("m1", "service", "scale", "--detach", "web=12")
    demo.wait_for_replicas("m1", 12)
    demo.check("m3" in demo.spread("m1"), f"new tasks run on m3 again: {demo.spread('m1')}")


def lock(demo: Demo) -> None:
    """Turn autolock on, restart a manager, and unlock it."""
    demo.say("Lock the managers", "a restarted manager cannot read its state without the key")
    printed = demo.swarm("m1", "update", "--autolock=true")
    key = next(word for word in printed.split() if word.startswith("SWMKEY-"))
    demo.machine("kill", "--daemon", "m2")
    demo.machine("start", "m2")
    said = demo.swarm("m2", "node", "ls", check=False)
    demo.check(_LOCKED in said, "the locked manager asks for the key")
    demo.swarm("m2", "unlock", stdin=f"{key}\n")
    demo.wait_until_ready("m1", "m2")
    demo.swarm("m2", "node", "ls")


def clear(demo: Demo, clean: dict[str, Footprint]) -> None:
    """Remove the service, and check that the hosts have no kernel object left of it."""
    demo.say(
        "Remove the service", "no process, mount, cgroup, namespace or interface is left behind"
    )
    demo.swarm("m1", "service", "rm", "web")
    demo.wait_for(
        "the network can be removed",
        lambda: "in use" not in demo.swarm("m1", "network", "rm", "app", check=False),
    )
    left: list[str] = []

    def is_clean() -> bool:
        left[:] = [
            f"{member.host.name}: {change}"
            for member in demo.lab.members()
            for change in footprint_of(member.host).difference(clean[member.host.name])
        ]
        return not left

    try:
        demo.wait_for("the nodes are as they were", is_clean)
    except RuntimeFailedError as error:
        raise RuntimeFailedError(f"{error.message}: {'; '.join(left)}") from error
    demo.check(is_true=True, claim="all five nodes look as they did before the service")
    demo.machine("down")


def footprint_of(host: Host) -> Footprint:
    """Return the kernel objects that a host has now."""
    return read_host_footprint(host.init_pid, host.cgroup_parent)


def show(demo: Demo) -> None:
    """Run all steps of the demo."""
    clean = form(demo)
    serve(demo)
    build(demo)
    ask(demo)
    update(demo)
    lose_the_leader(demo)
    lose_a_worker(demo)
    lose_a_daemon(demo)
    drain(demo)
    lock(demo)
    tally(demo)
    clear(demo, clean)


def main() -> int:
    """Run the demo; return the exit code."""
    parser = argparse.ArgumentParser(
        prog="demo", description="Demonstrate how a multi-node swarm survives failures."
    )
    parser.add_argument("--name", default="demo", help="name of the lab (default demo)")
    name = parser.parse_args().name
    if os.geteuid() != 0:
        print("demo: only root can create namespaces and containers; run it as root")
        return 1
    ours = (f"swarm-lab.{name}.*", "swarm", "swarm/*")
    before = read_machine_footprint(ours)
    demo = Demo(name)
    failure = ""
    try:
        show(demo)
    except SwarmError as error:
        failure = error.message
        # A lab with this name that existed before belongs to somebody else, and must stay.
        if "is up already" not in failure:
            _tell_logs(demo)
            _end(demo)
    except BaseException:
        _end(demo)
        raise
    if failure:
        print(f"\ndemo: failed: {failure}")
        return 1
    demo.say("The machine afterwards", "the nodes were in namespaces of their own")
    changes = read_machine_footprint(ours).difference(before)
    print("".join(f"  {change}\n" for change in changes), end="")
    if changes:
        print("demo: failed: the demo has changed this machine, as listed above")
        return 1
    print("  ok: links, mounts, routes, rules, sysctls and cgroups are as before")
    return 0


def _tell_logs(demo: Demo) -> None:
    for log in sorted(demo.lab.data.glob("*/swarmd.log")):
        lines = log.read_text(errors="replace").splitlines()
        odd = [line for line in lines if '"level": "info"' not in line][-_LOG_LINES_MAX:]
        if odd:
            print("\n".join([f"\nThe last warnings and errors of {log.parent.name}:", *odd]))


def _end(demo: Demo) -> None:
    try:
        Lab(demo.lab.name).down()
    except NotFoundError:
        return  # the demo failed before it had made the lab


if __name__ == "__main__":
    sys.exit(main())

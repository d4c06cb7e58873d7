"""A cluster of the processes of `simnodes`, which is used by its Engine API and measured."""

import contextlib
import http.client
import json
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from simnodes import IMAGE, Process, free_port

PROCESSES_MIN, NODES_PER_PROCESS = 4, 250
# Both ends of more handshakes would take more than two processors.
ARRIVALS_PER_SECOND = 40
SETTLE_SECONDS = 2.0
POLL_SECONDS, PROGRESS_SECONDS = 0.1, 10.0
WAIT_SECONDS_MAX = 600.0


class RefusedError(Exception):
    """The API has answered with an error."""


class Api(http.client.HTTPConnection):
    """One client of a manager."""

    def __init__(self, manager):
        super().__init__("swarm")
        self._path = str(manager.directory / "api.sock")

    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(WAIT_SECONDS_MAX)
        self.sock.connect(self._path)

    def call(self, method, path, body=None):
        data = None if body is None else json.dumps(body).encode()
        self.request(method, path, data, {"Content-Type": "application/json"})
        response = self.getresponse()
        answer = json.loads(response.read() or "null")
        if response.status >= 400:
            raise RefusedError(answer["message"])
        return answer

    def timed(self, method, path, body=None):
        """Return how many seconds a request takes."""
        began = time.perf_counter()
        self.call(method, path, body)
        return time.perf_counter() - began

    def create(self, name, replicas, task=None, **spec):
        """Create a service; return how many seconds that took."""
        body = {
            "Name": name,
            "TaskTemplate": {"ContainerSpec": {"Image": IMAGE}, **(task or {})},
            "Mode": {"Replicated": {"Replicas": replicas}},
        }
        return self.timed("POST", "/services/create", body | spec)

    def renew(self, name, query=""):
        """Begin a rolling update of a service."""
        service = self.call("GET", f"/services/{name}")
        spec, version = service["Spec"], service["Version"]["Index"]
        spec["TaskTemplate"]["ForceUpdate"] = version
        self.call("POST", f"/services/{name}/update?version={version}{query}", spec)

    def is_updated(self, name):
        status = self.call("GET", f"/services/{name}").get("UpdateStatus") or {}
        return status.get("State") == "completed"

    def set_availability(self, node_id, availability):
        node = self.call("GET", f"/nodes/{node_id}")
        spec = node["Spec"] | {"Availability": availability}
        self.call("POST", f"/nodes/{node_id}/update?version={node['Version']['Index']}", spec)


def milliseconds(times):
    """Return the median, the 99th percentile and the maximum of some seconds."""
    times = sorted(times)
    places = {"p50_ms": len(times) // 2, "p99_ms": len(times) * 99 // 100, "max_ms": -1}
    return {name: round(times[place] * 1000, 1) for name, place in places.items()}


class SimCluster:
    """The processes of one measurement.

    Attributes:
        figures: what was measured, by the names of the parts.
    """

    def __init__(self, root, memory, profile, *, has_own_shares=False):
        self.root, self.memory = Path(root), Path(memory)
        self.profile = profile
        self._has_own_shares = has_own_shares
        self._generation = 0
        self.managers, self.workers = [], []
        self.figures = {}
        self.wait_seconds_max = WAIT_SECONDS_MAX

    def start_managers(self, count):
        self.managers.append(self._start("manager1", "manage", port=free_port()))
        self.managers[0].wait_ready()
        self.find_leader()
        for number in range(2, count + 1):
            port = free_port()
            admitted = self.leader.ask("admit", port=port)
            name = f"manager{number}"
            self.managers.append(self._start(name, "manage", port=port, admitted=admitted))
            self.managers[-1].wait_ready()
        self.until(lambda seen: seen["voters"] == count)

    def find_leader(self):
        began = time.monotonic()
        while not (leaders := [one for one in self.managers if one.ask("look")["is_leader"]]):
            if time.monotonic() - began > self.wait_seconds_max:
                raise TimeoutError("no manager leads")
            time.sleep(0.02)
        self.leader, self.api = leaders[0], Api(leaders[0])

    def _start(self, name, role, **settings):
        # The one disk is left to the managers.
        directory = (self.root if role == "manage" else self.memory) / name
        directory.mkdir()
        return Process(
            self.root / f"{name}.log",
            role,
            has_own_share=self._has_own_shares,
            directory=str(directory),
            **settings,
        )

    def expect_nodes(self, nodes, *, is_light, heartbeat_seconds, labels=None):
        """Create the rows of the nodes, and set their heartbeat period and the cluster's labels."""
        self._joining = self.leader.ask("expect", nodes=nodes) | {"is_light": is_light}
        swarm = self.api.call("GET", "/swarm")
        swarm["Spec"]["Dispatcher"]["HeartbeatPeriod"] = heartbeat_seconds * 10**9
        swarm["Spec"]["Labels"] = labels or {}
        self.api.call("POST", f"/swarm/update?version={swarm['Version']['Index']}", swarm["Spec"])

    def prepare_nodes(self, nodes, apart=0):
        """Return processes whose agents wait for `release_nodes`; `apart` as in `start_nodes`."""
        processes = max(PROCESSES_MIN, nodes // NODES_PER_PROCESS)
        counts = [len(range(number, nodes - apart, processes)) for number in range(processes)]
        self._generation += 1
        cluster, first, children = self._joining | {"generation": self._generation}, 0, []
        for count in filter(None, (*counts, apart)):
            name = f"nodes{first}.{self._generation}"
            children.append(self._start(name, "act", cluster=cluster, first=first, count=count))
            first += count
        for child in children:
            child.wait_ready()
        return children

    def release_nodes(self, per_second):
        """Let the agents of `workers` start at this rate."""
        for child in self.workers:
            child.ask("start", seconds_between=len(self.workers) / per_second)

    def start_nodes(self, nodes, apart=0, *, is_light=False, heartbeat_seconds=1):
        """Start the agents; the last `apart` of them are in a process of their own."""
        self.expect_nodes(nodes, is_light=is_light, heartbeat_seconds=heartbeat_seconds)
        self.workers += self.prepare_nodes(nodes, apart)
        self.release_nodes(ARRIVALS_PER_SECOND)
        self.until(lambda seen: seen["sessions"] >= nodes)
        time.sleep(SETTLE_SECONDS)

    def until(self, condition):
        began = told = time.monotonic()
        while not condition(seen := self.leader.ask("look")):
            if time.monotonic() - told > PROGRESS_SECONDS:
                told = time.monotonic()
                shown = {key: seen[key] for key in ("sessions", "down", "tasks", "running")}
                print(" ", json.dumps(shown), file=sys.stderr, flush=True)
            if time.monotonic() - began > self.wait_seconds_max or not seen["is_leader"]:
                raise TimeoutError(json.dumps(seen))
            time.sleep(POLL_SECONDS)
        return seen

    def until_running(self, count):
        return self.until(lambda seen: seen["running"] == count)

    @contextlib.contextmanager
    def measured(self, name):
        """Measure what the leader does within the block, which may add figures of its own."""
        figures = self.figures[name] = {}
        with self._profiled(name):
            before = self.leader.ask("reset")
            began, cpu = time.monotonic(), self.leader.cpu_seconds()
            of_workers = {one: one.cpu_seconds() for one in self.workers}
            yield figures
            wall, cpu = time.monotonic() - began, self.leader.cpu_seconds() - cpu
            seen = self.leader.ask("look")
        agents = sum(one.cpu_seconds() - of_workers.get(one, 0) for one in self.workers)
        figures |= {
            "cpu_s": round(cpu, 2),
            "loop_cpu_s": round(seen["loop_cpu_s"] - before["loop_cpu_s"], 2),
            "agents_cpu_s": round(agents, 1),
            "wall_s": round(wall, 2),
            "hold_ms": round(seen["hold_ms"], 1),
            "holds": seen["holds"],
            "held_by": seen["held_by"],
            "turn_ms": round(seen["turn_ms"], 1),
            "turns_per_s": round((seen["turns"] - before["turns"]) / wall),
            "writes": seen["version"] - before["version"],
            "down": seen["failures"],
        }
        if (idle := self.figures.get("idle", figures)) is not figures:
            figures["work_cpu_s"] = round(cpu - idle["cpu_s"] / idle["wall_s"] * wall, 2)
        print(name, json.dumps(figures), file=sys.stderr, flush=True)

    @contextlib.contextmanager
    def _profiled(self, name):
        if not self.profile:
            yield
            return
        command = ("py-spy", "record", "--gil", "--nonblocking", "-f", "raw", "-o")
        with subprocess.Popen(
            [*command, f"{self.profile}/{name}.txt", "-p", str(self.leader.process.pid)],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        ) as profiler:
            time.sleep(0.3)
            try:
                yield
            finally:
                profiler.send_signal(signal.SIGINT)


@contextlib.contextmanager
def sim_cluster(managers, profile="", *, has_own_shares=False):
    """Start managers; with `profile`, py-spy writes a file for each part into that directory.

    With `has_own_shares` each process has a session of its own. Linux (`sched_autogroup_enabled`)
    then shares the CPU among processes, and not among the hundreds of threads that gRPC starts.
    """
    with (
        tempfile.TemporaryDirectory(prefix="swarm-bench-") as root,
        tempfile.TemporaryDirectory(prefix="swarm-bench-", dir="/dev/shm") as memory,
    ):
        cluster = SimCluster(root, memory, profile, has_own_shares=has_own_shares)
        try:
            cluster.start_managers(managers)
            yield cluster
        finally:
            for child in (*cluster.workers, *cluster.managers):
                child.kill()

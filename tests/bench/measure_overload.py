"""Whether a loaded cluster returns to normal when the cause of an overload has ended.

Prints one JSON line. Three real managers serve 80 % of the nodes that the machine bears (`--bears`;
see `measure_scale`), and the leader's API gets 80 % of the lists that it can answer beside them.
That load goes on during and after each trigger:

    pause    all managers are stopped for 10 s
    start    all nodes are killed, and start at the same moment without knowing their cluster's size
    api      the API gets ten times its capacity for 10 s
    readers  a write beside 400 readers, which replace the API's other load
    double   a cluster of its own with twice `--bears` nodes, which is watched for a minute; then
             one node is killed, and `dead_node_s` is the time until it is down. Not run by default.

`normal_s` is the time from the end of the trigger until every node is Ready and has a session,
every task runs, and a write takes less than a second, all of which must then last for 5 s. It is
null if that did not happen. `lists_normal_s` is the time until no list is rejected, and half of
them take less than 2 s. `down` counts nodes that were marked down, `replaced` new tasks, and
`unready` the most nodes that were not Ready at one time.
`heartbeat_s` is the longest period that the leader asked for. `late_s` and `cores` show who gives
way: the longest delay of an event loop, and the CPU use, with that of `other` programs, among
which is the API's client.
"""

import argparse
import contextlib
import itertools
import json
import os
import shutil
import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import apiload
from simcluster import Api, RefusedError, sim_cluster

TRIGGERS = ("pause", "start", "api", "readers", "double")
# The wait in a suspected outage would hide nodes that the leader has given up on.
LABELS = {"swarm.outage.wait": "0s"}
SHARE, SERVICES = 0.8, 500
TRIGGER_SECONDS, STEADY_SECONDS, WATCH_SECONDS = 10.0, 5.0, 60.0
WRITE_SECONDS_MAX, LIST_SECONDS_MAX, POLL_SECONDS = 1.0, 2.0, 0.5


def read_busy_seconds():
    """Return the CPU time of the whole machine."""
    user, nice, system, _, _, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def watch_lists(load, is_done, seconds_max):
    """Return the seconds after which lists were quick again, and stayed so; None if never."""
    began = since = time.monotonic()
    while not is_done.is_set() or time.monotonic() - since < STEADY_SECONDS:
        time.sleep(LIST_SECONDS_MAX)
        report = load.take_report()
        is_slow = report["p50_ms"] > 1000 * LIST_SECONDS_MAX if report["ok"] else report["open"]
        if is_slow or report["rejected"] or report["failed"] or report["unsent"]:
            since = time.monotonic()
            if since - began > seconds_max:
                return None
    return round(since - began, 1)


class Run:
    """One cluster under load."""

    def __init__(self, cluster, nodes, options):
        self.cluster, self.nodes, self.options = cluster, nodes, options
        self.figures = {"nodes": nodes}
        self._tasks = self._heartbeat = self._unready = 0
        self._polls = itertools.count()

    @property
    def socket(self):
        return self.cluster.leader.directory / "api.sock"

    def start(self, apart=0):
        """Connect the nodes, and give them their tasks."""
        cluster, options = self.cluster, self.options
        cluster.api.create("model", 0)
        cluster.expect_nodes(
            self.nodes, is_light=True, heartbeat_seconds=options.heartbeat, labels=LABELS
        )
        cluster.workers = cluster.prepare_nodes(self.nodes, apart)
        with self.measure("join") as figures:
            cluster.release_nodes(options.arrivals)
            figures["normal_s"] = self.wait_until_normal(self.nodes / options.arrivals)
        if figures["normal_s"] is None:
            raise TimeoutError("the nodes did not all get a session")
        model = cluster.api.call("GET", "/services/model")["ID"]
        replicas = max(self.nodes * options.tasks // SERVICES, 1)
        size = {"nodes": self.nodes, "replicas": replicas, "services": SERVICES}
        cluster.leader.ask("fill", model=model, **size)
        self._tasks = self.figures["tasks"] = replicas * SERVICES
        self.wait_until_normal()

    @contextlib.contextmanager
    def measure(self, name):
        cluster, figures = self.cluster, self.figures.setdefault(name, {})
        groups = {"managers": cluster.managers, "nodes": cluster.workers}
        before = [manager.ask("reset") for manager in cluster.managers]
        cpu = {child: child.cpu_seconds() for group in groups.values() for child in group}
        for child in cpu:
            child.ask("lateness")
        began, busy = time.monotonic(), read_busy_seconds()
        self._heartbeat = self._unready = 0
        yield figures
        wall, busy = time.monotonic() - began, read_busy_seconds() - busy
        used = {key: sum(c.cpu_seconds() - cpu[c] for c in group) for key, group in groups.items()}
        used["other"] = busy - sum(used.values())
        after = [manager.ask("look") for manager in cluster.managers]
        figures |= {
            "down": max(seen["failures"] for seen in after),
            "unready": self._unready,
            "replaced": max(seen["created"] for seen in after),
            "leader_changed": [s["term"] for s in before] != [s["term"] for s in after],
            "heartbeat_s": self._heartbeat,
            "late_s": {key: max(c.ask("lateness") for c in group) for key, group in groups.items()},
            "cores": {key: round(seconds / wall, 2) for key, seconds in used.items()},
        }
        print(name, json.dumps(figures), file=sys.stderr, flush=True)

    def look(self):
        time.sleep(POLL_SECONDS)
        while not (seen := self.cluster.leader.ask("look"))["is_leader"]:
            self.cluster.find_leader()
        self._heartbeat = max(self._heartbeat, seen["heartbeat_s"] or 0)
        self._unready = max(self._unready, seen["unready"])
        if not next(self._polls) % 10:
            shown = {key: seen[key] for key in ("sessions", "unready", "down", "heartbeat_s")}
            print(" ", time.strftime("%T"), json.dumps(shown), file=sys.stderr, flush=True)
        return seen

    def time_write(self):
        """Return the seconds that a change of a service takes; infinity if it is rejected."""
        with contextlib.closing(Api(self.cluster.leader)) as api:
            try:
                service = api.call("GET", "/services/model")
                version = service["Version"]["Index"]
                spec = service["Spec"] | {"Labels": {"version": str(version)}}
                return api.timed("POST", f"/services/model/update?version={version}", spec)
            except RefusedError, BlockingIOError:
                return float("inf")

    def wait_until_normal(self, extra_seconds=0.0):
        """Return the seconds until the cluster was normal; None if it does not get there."""
        began, since = time.monotonic(), None
        while since or time.monotonic() - began < self.options.wait + extra_seconds:
            seen = self.look()
            state = (seen["sessions"], seen["unready"], seen["running"])
            if state != (self.nodes, 0, self._tasks) or self.time_write() > WRITE_SECONDS_MAX:
                since = None
            elif time.monotonic() - (since := since or time.monotonic()) >= STEADY_SECONDS:
                return round(since - began, 1)
        return None

    def pause_managers(self):
        try:
            for manager in self.cluster.managers:
                manager.process.send_signal(signal.SIGSTOP)
            time.sleep(TRIGGER_SECONDS)
        finally:
            for manager in self.cluster.managers:
                manager.process.send_signal(signal.SIGCONT)

    def apply_trigger(self, name, capacity):
        cluster, rate, former = self.cluster, self.options.api_share * capacity, []
        if name == "start":
            former, cluster.workers = cluster.workers, cluster.prepare_nodes(self.nodes)
        with apiload.Load(self.socket, rate=rate) as load, self.measure(name) as figures:
            time.sleep(2)
            if name == "pause":
                self.pause_managers()
            elif name == "start":
                for child in former:
                    child.kill()
                cluster.release_nodes(float("inf"))
            else:
                load.set_rate(10 * capacity)
                time.sleep(TRIGGER_SECONDS)
            figures["lists_during"] = load.set_rate(rate)
            with ThreadPoolExecutor(1) as pool:
                is_done = threading.Event()
                lists = pool.submit(watch_lists, load, is_done, self.options.wait)
                try:
                    figures["normal_s"] = self.wait_until_normal()
                finally:
                    is_done.set()
                figures["lists_normal_s"] = lists.result()

    def apply_triggers(self):
        self.start()
        capacity = self.figures["lists_per_s"] = apiload.measure_capacity(self.socket)
        for name in self.options.only:
            if name == "readers":
                with self.measure(name) as figures:
                    figures.update(apiload.measure_write_beside_readers(self.socket))
                    figures["normal_s"] = self.wait_until_normal()
            elif name != "double":
                self.apply_trigger(name, capacity)

    def watch_double(self):
        self.start(apart=1)
        with self.measure("watched") as figures:
            end, fewest = time.monotonic() + WATCH_SECONDS, self.nodes
            while time.monotonic() < end:
                fewest = min(fewest, self.look()["sessions"])
            figures |= {"sessions_min": fewest, "normal_s": self.wait_until_normal()}
        self.cluster.workers.pop().kill()
        with self.measure("kill") as figures:
            began, figures["dead_node_s"] = time.monotonic(), None
            while not figures["dead_node_s"] and time.monotonic() - began < 3 * self.options.wait:
                if self.look()["failures"]:
                    figures["dead_node_s"] = round(time.monotonic() - began, 1)


def run_cluster(nodes, options, script):
    with sim_cluster(3, has_own_shares=True) as cluster:
        cluster.wait_seconds_max = options.wait
        run = Run(cluster, nodes, options)
        try:
            script(run)
        except (TimeoutError, RefusedError) as error:
            run.figures["gave_up"] = str(error)
        finally:
            for log in cluster.root.glob("*.log") if options.logs else ():
                shutil.copy(log, options.logs / f"{nodes}-{log.name}")
        return run.figures


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--only", nargs="+", choices=TRIGGERS, default=TRIGGERS[:-1])
    parser.add_argument("--bears", type=int, default=2_700, metavar="NODES")
    parser.add_argument("--tasks", type=int, default=10, help="on each node")
    parser.add_argument("--heartbeat", type=int, default=5, metavar="SECONDS")
    parser.add_argument("--arrivals", type=float, default=100, help="nodes that join in a second")
    parser.add_argument("--api-share", type=float, default=SHARE, help="of the API's capacity")
    parser.add_argument("--wait", type=float, default=120, help="seconds until it gives up")
    parser.add_argument("--logs", type=Path, metavar="DIR", help="keep the logs there")
    options = parser.parse_args()
    if options.logs:
        options.logs.mkdir(parents=True, exist_ok=True)
    runs = {}
    if set(options.only) - {"double"}:
        runs["loaded"] = run_cluster(round(SHARE * options.bears), options, Run.apply_triggers)
    if "double" in options.only:
        runs["double"] = run_cluster(2 * options.bears, options, Run.watch_double)
    print(json.dumps({"name": "overload", **runs}))
    sys.exit(any("gave_up" in figures for figures in runs.values()))


if __name__ == "__main__":
    main()

"""How three managers do with 100 to 3,000 nodes of 100 tasks each; `--nodes 5000` for more.

Prints one JSON line, and draws it into `dist/scale.svg`. The managers are real, the nodes have real
sessions (see `simnodes`), and with `--agents` real agents. There is a service of 100 replicas for
each node. All processes share the machine, which cannot carry a heartbeat in each second
for more than 1,000 nodes: beyond that one comes every five seconds. Eight clients create services.

For each size, with the fields of `measure_orchestrate`: `join`; `idle`, only heartbeats; `create`,
until all tasks run, with `read` and `write`, how long another client waits meanwhile for a service
and for a change of it; `loaded`, idle with all tasks; `lists`, what `service ls`, `node ls`,
`service ps` and `node ps` ask for. `leader_mib` and `follower_mib` are resident memory, `log_mib`
the leader's log and snapshots on the disk. `failover`: the leader is killed; `write_s` until a new
service is stored, `task_s` until its task runs, `sessions_s` until all nodes are back. A size that
is not through within the time has `gave_up`. `elections` counts the leaders that it took. With
`--filled` the tasks are written into the store as running, which is quicker, to see that alone.

`--against COMMIT` runs that commit and this tree in turn, filled, and with a published service on
every node. It adds `change_bytes`, the updates of networks for all nodes when one task of that
service stops, and prints the `ratios` of this tree's medians to the commit's. `handover` is the
time after the fail-over, in which the new leader gives its own sessions to the follower.
"""

import argparse
import itertools
import json
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote

from curves import Curve, Panel, picture
from simcluster import SETTLE_SECONDS, Api, RefusedError, milliseconds, sim_cluster
from simnodes import sim_id

SIZES = (100, 300, 1_000, 3_000)
REPLICAS, CLIENTS = 100, 8
QUICK_NODES_MAX, SLOW_HEARTBEAT_SECONDS = 1_000, 5
IDLE_SECONDS, PROBE_SECONDS = 5.0, 0.05
ELECTIONS_MAX = 5
HANDOVER_SECONDS_PER_NODE = 0.02
PICTURE = Path(__file__).parents[2] / "dist" / "scale.svg"
COMPARED = {"task": "failover.task_s", "idle_cpu": "idle.cpu_s", "change_bytes": "change_bytes"}
PANELS = {
    "All tasks running, s": {"elapsed": "create.wall_s", "leader's processor": "create.cpu_s"},
    "Size, MiB": {"leader": "leader_mib", "follower": "follower_mib", "log": "log_mib"},
    "API meanwhile, ms": {
        "write p99": "create.write.p99_ms",
        "write p50": "create.write.p50_ms",
        "read p50": "create.read.p50_ms",
    },
    "Leader killed, s": {"all nodes back": "failover.sessions_s", "write": "failover.write_s"},
}


def probe(api, is_done):
    """Read and change a service without tasks, until told to stop."""
    reads, writes = [], []
    api.create("probe", 0)
    while not reads or not is_done.wait(PROBE_SECONDS):
        began = time.perf_counter()
        service = api.call("GET", "/services/probe")
        reads.append(time.perf_counter() - began)
        version = service["Version"]["Index"]
        spec = service["Spec"] | {"Labels": {"version": str(version)}}
        writes.append(api.timed("POST", f"/services/probe/update?version={version}", spec))
    return {"read": milliseconds(reads), "write": milliseconds(writes)}


def create(cluster, nodes):
    def create_some(first):
        api = Api(cluster.leader)
        for number in range(first, nodes, CLIENTS):
            api.create(f"web{number}", REPLICAS)

    is_done = threading.Event()
    with cluster.measured("create") as figures, ThreadPoolExecutor(1 + CLIENTS) as pool:
        probing = pool.submit(probe, Api(cluster.leader), is_done)
        try:
            list(pool.map(create_some, range(CLIENTS)))
            cluster.until_running(nodes * REPLICAS)
        finally:
            is_done.set()
        figures.update(probing.result())


def lists(cluster):
    paths = {
        "service_ls_ms": "/services?status=true",
        "node_ls_ms": "/nodes",
        "service_ps_ms": "/tasks?filters=" + quote(json.dumps({"service": ["web0"]})),
        "node_ps_ms": "/tasks?filters=" + quote(json.dumps({"node": [sim_id(0)]})),
    }
    with cluster.measured("lists") as figures:
        for name, path in paths.items():
            figures[name] = round(cluster.api.timed("GET", path) * 1000)


def fail_over(cluster, nodes, running=None):
    running = nodes * REPLICAS if running is None else running
    began = time.monotonic()
    cluster.managers.remove(cluster.leader)
    cluster.leader.kill()
    figures = {"elections": 0}

    def is_whole(seen):
        reached = {
            "write_s": True,
            "task_s": seen["running"] > running,
            "sessions_s": seen["sessions"] == nodes,
        }
        for name in filter(reached.get, reached):
            figures.setdefault(name, round(time.monotonic() - began, 2))
        return all(reached.values())

    while True:
        cluster.find_leader()
        figures["elections"] += 1
        try:
            with cluster.measured("failover") as of_leader:
                cluster.api.create(f"after{figures['elections']}", 1)
                cluster.until(is_whole)
                of_leader.update(figures)
                return
        except TimeoutError, RefusedError:
            if figures["elections"] == ELECTIONS_MAX or cluster.leader.ask("look")["is_leader"]:
                raise


def join(cluster, nodes, *, is_light):
    period = 1 if nodes <= QUICK_NODES_MAX else SLOW_HEARTBEAT_SECONDS
    with cluster.measured("join"):
        cluster.start_nodes(nodes, is_light=is_light, heartbeat_seconds=period)


def fill(cluster, nodes):
    cluster.api.create("model", 0)
    model = cluster.api.call("GET", "/services/model")["ID"]
    with cluster.measured("fill"):
        cluster.leader.ask("fill", model=model, nodes=nodes, replicas=REPLICAS)
    time.sleep(SETTLE_SECONDS)


def load(cluster, nodes):
    with cluster.measured("idle"):
        time.sleep(IDLE_SECONDS)
    create(cluster, nodes)
    time.sleep(SETTLE_SECONDS)
    with cluster.measured("loaded"):
        time.sleep(IDLE_SECONDS)
    files = (cluster.leader.directory / "raft").rglob("*")
    cluster.figures |= {
        "leader_mib": round(cluster.leader.rss_mib()),
        "follower_mib": round(cluster.managers[-1].rss_mib()),
        "log_mib": round(sum(one.stat().st_blocks for one in files) * 512 / 2**20, 1),
    }
    print({key: value for key, value in cluster.figures.items() if "mib" in key}, file=sys.stderr)
    lists(cluster)


def settled_bytes(cluster):
    """Wait until no node is sent networks any more; return all their bytes so far."""
    count, before = 0, None
    while count != before:
        time.sleep(SETTLE_SECONDS * 2)
        before, count = count, sum(child.ask("network_bytes") for child in cluster.workers)
    return count


def publish(cluster, nodes):
    """Run a service on every node, and then publish its port."""
    running = cluster.leader.ask("look")["running"] + nodes
    cluster.api.create("everywhere", 0, Mode={"Global": {}})
    cluster.until_running(running)
    service = cluster.api.call("GET", "/services/everywhere")
    spec = service["Spec"] | {"EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 80}]}}
    cluster.api.call(
        "POST", f"/services/everywhere/update?version={service['Version']['Index']}", spec
    )
    before = settled_bytes(cluster)
    cluster.api.set_availability(sim_id(0), "drain")
    cluster.until_running(running - 1)
    cluster.figures["change_bytes"] = settled_bytes(cluster) - before
    return running - 1


def compared_run(nodes):
    with sim_cluster(3) as cluster:
        try:
            join(cluster, nodes, is_light=True)
            fill(cluster, nodes)
            with cluster.measured("publish"):
                running = publish(cluster, nodes)
            with cluster.measured("idle"):
                time.sleep(2 * IDLE_SECONDS)
            fail_over(cluster, nodes, running)
            with cluster.measured("handover"):
                time.sleep(2 * IDLE_SECONDS + nodes * HANDOVER_SECONDS_PER_NODE)
        except (TimeoutError, RefusedError) as error:
            cluster.figures["gave_up"] = str(error)
        return cluster.figures


def compare(commit, sizes, rounds):
    """Run the commit's managers and nodes, and this tree's, in turn."""
    results = {}
    with tempfile.TemporaryDirectory() as folder:
        archive = subprocess.check_output(["git", "archive", commit], cwd=PICTURE.parents[1])
        subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
        for nodes in sizes:
            runs = {"released": [], "this": []}
            for _, name in itertools.product(range(rounds), runs):
                print(f"{nodes} nodes, {name}", file=sys.stderr)
                os.environ["PYTHONPATH"] = folder if name == "released" else str(PICTURE.parents[1])
                runs[name].append(compared_run(nodes))
            results[nodes] = runs | {"ratios": ratios(runs)}
    return results


def ratios(runs):
    found = {}
    for name, path in COMPARED.items():
        this, released = ([at(run, path) for run in runs[side]] for side in ("this", "released"))
        if all(this) and all(released):
            found[name] = round(statistics.median(this) / statistics.median(released), 4)
    return found


def at(figures, path):
    """Return the figure at a path with dots; something false if it was not measured."""
    for name in path.split("."):
        figures = figures.get(name, {})
    return figures


def drawn(sizes):
    """Return the picture of all that was measured."""

    def points(path):
        for nodes, figures in sizes.items():
            if value := at(figures, path):
                yield int(nodes), value

    panels = [
        Panel(title, [Curve(name, list(points(path))) for name, path in paths.items()])
        for title, paths in PANELS.items()
    ]
    return picture(panels, f"nodes, with {REPLICAS} tasks each")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--nodes", type=int, nargs="+", default=SIZES)
    parser.add_argument("--agents", action="store_true")
    parser.add_argument("--filled", action="store_true", help="measure only the fail-over")
    parser.add_argument("--profile", default="", metavar="DIR", help="for profiles by py-spy")
    parser.add_argument("--draw", type=Path, nargs="+", metavar="FILE", help="earlier outputs")
    parser.add_argument("--against", metavar="COMMIT", help="compare with an earlier commit")
    parser.add_argument("--rounds", type=int, default=1, help="of that comparison")
    options = parser.parse_args()
    if options.against:
        sizes = compare(options.against, options.nodes, options.rounds)
        print(json.dumps({"name": "scale", "sizes": sizes, "load": round(os.getloadavg()[0], 2)}))
        return
    sizes = {}
    for path in options.draw or ():
        sizes |= json.loads(path.read_text())["sizes"]
    for nodes in () if options.draw else options.nodes:
        print(f"{nodes} nodes", file=sys.stderr)
        with sim_cluster(3, options.profile) as cluster:
            try:
                join(cluster, nodes, is_light=not options.agents)
                (fill if options.filled else load)(cluster, nodes)
                fail_over(cluster, nodes)
            except (TimeoutError, RefusedError) as error:
                cluster.figures["gave_up"] = str(error)
            sizes[nodes] = cluster.figures
    print(json.dumps({"name": "scale", "sizes": sizes, "load": round(os.getloadavg()[0], 2)}))
    if len(sizes) >= len(SIZES) and not options.filled:
        PICTURE.parent.mkdir(exist_ok=True)
        PICTURE.write_text(drawn(sizes))


if __name__ == "__main__":
    main()

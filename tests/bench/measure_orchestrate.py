"""What it costs a manager to run many tasks on many nodes, to be idle, and to be given bad input.

Prints one JSON line. The manager has its real API, log, allocator, scheduler and dispatcher; the
nodes are real agents with simulated containers (see `simnodes`), which share the machine's
processors. There are three clusters, of which `--only` chooses some:

`large`, 1,000 nodes. `create`: a service with 10,000 replicas, until the leader knows that all are
running. `update`: a rolling update of it at parallelism 500, both times of monitoring included.
`lost`: of 1,000 services with 10 tasks each, 50 nodes die; `rescheduled_s` from the moment that the
first is known to be down until all tasks run elsewhere. `rebalance`: of all services, after a tenth
of the nodes was drained and is active again. `idle`: nothing happens but heartbeats.

`dense`, 10 nodes. `idle`: with 1,000 services and 100,000 tasks.

`bad`, 10 nodes. Each input is `refused` with a sentence, or the leader is watched afterwards: a hot
loop would show in `turns_per_s` and `writes`, compared with `idle`. `many_services`: one client
creates 10,000 services, and in `create` a thousand more, for the percentiles.

Of each part: `cpu_s`, the leader's processor time, and `loop_cpu_s` that of its event loop, without
gRPC's threads; `wall_s`; `hold_ms`, the longest time for which one callback held the loop, and
`held_by` which; `turn_ms`, the longest turn of the loop, with all callbacks that were ready, both
in processor time; `turns_per_s`, how often the loop woke up; `writes`, the transactions; `down`,
how often a node was taken for dead. `--managers 3` has two more managers replicate the log, and
with `--publish` the service with the many replicas has a port on the routing mesh. `work_cpu_s` is
`cpu_s` without what heartbeats alone cost in that time, which the agents (`agents_cpu_s`) prolong.
`holds` counts callbacks over 50 ms; on a virtual machine `idle` shows how many its host causes.
"""

import argparse
import json
import os
import time

from simcluster import SETTLE_SECONDS, RefusedError, milliseconds, sim_cluster
from simnodes import sim_id

NODES, FEW_NODES = 1_000, 10
REPLICAS_PER_NODE, PARALLELISM = 10, 500
IDLE_SECONDS, WATCHED_SECONDS = 10.0, 3.0
SECOND = 10**9

BAD_SPECS = {
    "cron_never": {
        "Mode": {"ReplicatedJob": {}},
        "Labels": {"swarm.job.schedule": "0 0 30 2 *"},
        "UpdateConfig": None,
    },
    "short_window": {
        "task": {"RestartPolicy": {"Delay": 9 * SECOND, "Window": SECOND, "MaxAttempts": 2}}
    },
    "ratio_over_one": {"UpdateConfig": {"MaxFailureRatio": 1.5}},
    "parallelism_over_replicas": {"UpdateConfig": {"Parallelism": 10**6, "Monitor": SECOND}},
    "contradictory_constraints": {
        "task": {"Placement": {"Constraints": ["node.role==worker", "node.role!=worker"]}}
    },
    "missing_resource": {
        "task": {
            "Resources": {
                "Reservations": {
                    "GenericResources": [{"DiscreteResourceSpec": {"Kind": "fpga", "Value": 1}}]
                }
            }
        }
    },
}


def watch(cluster, name, seconds=WATCHED_SECONDS):
    time.sleep(SETTLE_SECONDS)
    with cluster.measured(name):
        time.sleep(seconds)


def remove(cluster, name):
    cluster.api.call("DELETE", f"/services/{name}")
    cluster.until(lambda seen: not seen["tasks"])


def large(cluster, options):
    api, nodes = cluster.api, options.nodes
    replicas, lost = nodes * REPLICAS_PER_NODE, nodes // 20
    with cluster.measured("join"):
        cluster.start_nodes(nodes, lost, is_light=options.light)
    watch(cluster, "idle", IDLE_SECONDS)
    ports = {"Ports": [{"TargetPort": 80}] if options.publish else []}
    with cluster.measured("create"):
        api.create("web", replicas, UpdateConfig={"Parallelism": PARALLELISM}, EndpointSpec=ports)
        cluster.until_running(replicas)
    with cluster.measured("update"):
        api.renew("web")
        cluster.until(lambda _seen: api.is_updated("web"))
    with cluster.measured("remove"):
        remove(cluster, "web")
    with cluster.measured("create_services"):
        for number in range(nodes):
            api.create(f"web{number}", REPLICAS_PER_NODE)
        cluster.until_running(replicas)
    time.sleep(SETTLE_SECONDS)
    with cluster.measured("lost") as figures:
        cluster.workers.pop().kill()
        seen = cluster.until(lambda seen: seen["down"] == lost and seen["running"] == replicas)
        figures["rescheduled_s"] = round(time.monotonic() - seen["failed_at"], 2)
    for availability in ("drain", "active"):
        for number in range(nodes // 10):
            api.set_availability(sim_id(number), availability)
        time.sleep(SETTLE_SECONDS)
        cluster.until_running(replicas)
    with cluster.measured("rebalance") as figures:
        figures["answer_s"] = round(api.timed("POST", "/services/rebalance"), 2)
        time.sleep(SETTLE_SECONDS)
        cluster.until_running(replicas)


def dense(cluster, _options):
    cluster.start_nodes(FEW_NODES, is_light=True)
    with cluster.measured("create"):
        for number in range(1_000):
            cluster.api.create(f"web{number}", 100)
        cluster.until_running(100_000)
    watch(cluster, "idle", IDLE_SECONDS)


def bad(cluster, _options):
    api = cluster.api
    cluster.start_nodes(FEW_NODES, 1)
    watch(cluster, "idle")
    for name, spec in BAD_SPECS.items():
        try:
            api.create("bad", 20, **{"UpdateConfig": {"Parallelism": 0, "Monitor": SECOND}} | spec)
        except RefusedError as error:
            cluster.figures[name] = {"refused": str(error)}
            continue
        api.renew("bad")
        watch(cluster, name)
        remove(cluster, "bad")
    disturb(cluster)
    with cluster.measured("many_services") as figures:
        times = [api.create(f"web{number}", 1) for number in range(10_000)]
        figures["first_thousand"] = milliseconds(times[:1_000])
        cluster.until_running(10_000)
    watch(cluster, "after_many_services")
    for name, replicas in (("create_without_task", 0), ("create", 1)):
        with cluster.measured(name) as figures:
            figures.update(milliseconds(api.create(f"{name}{n}", replicas) for n in range(1_000)))
    cluster.figures["disk"] = milliseconds(syncs(cluster.root / "synced"))


def syncs(path):
    """Yield how long the disk alone takes for small writes."""
    with path.open("wb", buffering=0) as file:
        for _ in range(1_000):
            began = time.perf_counter()
            file.write(bytes(1_000))
            os.fdatasync(file)
            yield time.perf_counter() - began


def disturb(cluster):
    """Disturb a service that runs; it has to be whole again each time."""
    api, pace = cluster.api, {"Parallelism": 5, "Monitor": SECOND}
    api.create("web", 20, UpdateConfig=pace, RollbackConfig=pace)
    cluster.until_running(20)
    with cluster.measured("updates_during_rollback"):
        for query in ("", "&rollback=previous", "", ""):
            api.renew("web", query)
            time.sleep(0.2)
        cluster.until(lambda seen: seen["running"] == 20 and api.is_updated("web"))
    for number in range(FEW_NODES):
        api.set_availability(sim_id(number), "drain")
    cluster.until_running(0)
    watch(cluster, "all_drained")
    for number in reversed(range(FEW_NODES)):
        api.set_availability(sim_id(number), "active")
    api.create("everywhere", 0, Mode={"Global": {}})
    with cluster.measured("flapping_node"):
        for _ in range(10):
            cluster.workers[-1].ask("flap")
            time.sleep(1.0)
    cluster.until_running(20 + FEW_NODES)
    api.call("DELETE", "/services/everywhere")
    remove(cluster, "web")


def main():
    parts = {"large": large, "dense": dense, "bad": bad}
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--only", nargs="+", choices=parts, default=list(parts))
    parser.add_argument("--managers", type=int, default=1)
    parser.add_argument("--nodes", type=int, default=NODES)
    parser.add_argument("--light", action="store_true", help="see simnodes.LightAgent")
    parser.add_argument("--publish", action="store_true")
    parser.add_argument("--profile", default="", metavar="DIR", help="for profiles by py-spy")
    options = parser.parse_args()
    figures = {"name": "orchestrate", "managers": options.managers}
    for name in options.only:
        with sim_cluster(options.managers, options.profile) as cluster:
            parts[name](cluster, options)
            figures[name] = cluster.figures
    print(json.dumps({**figures, "load": round(os.getloadavg()[0], 2)}))


if __name__ == "__main__":
    main()

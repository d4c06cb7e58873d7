"""How soon an alert arrives, and what rules and history cost. Prints one line of JSON.

`*_seconds`: from the moment that a rule holds until a real server has the message, the worst of
three; that is the start of a rollback, and 30 s after a node was marked down.
`rules`: a new process holds the state of 1,000 routed services that run, and of a proxy. It then
starts both controllers of alerts, with a webhook as a channel. `cpu_percent` is of one core, over
a minute, and `memory_mib` is the growth of its RSS after the trimming that the daemon does.
`routes`: the same process with 100 routes, each of which reports requests every second, and a
tenth of them errors too. `reports_cpu_percent` is what taking these reports costs without alerts.
`added_cpu_percent` is the rest; it includes all other rules, so the checks of routes add less.
`history`: see `historycost.py`. `together` is the sum, for a manager that also runs all the tasks.
"""

import asyncio
import gc
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from types import SimpleNamespace

ROOT = Path(__file__).parents[2]
sys.path.insert(0, str(ROOT))

SERVICES, IDLE_SECONDS, REPETITIONS = 1000, 60, 3
ROUTES = 100


def measure_latency():
    """Return the delays of the webhook and of the mail."""
    from gotext.durations import parse_instant
    from lab.image import WEB_IMAGE
    from manager.alerts.conditions import HOLD_SECONDS
    from tests.integration.alerts.conftest import add_channel, run_cluster
    from tests.integration.cluster.conftest import _eventually as eventually
    from tests.support.alertreceiver import MAIL_URL, URL

    delays = {"/hook": [], "mail": []}
    with run_cluster("alerts", 1, 1) as (cluster, receiver):
        add_channel(cluster, "hook", f"{URL}/hook")
        add_channel(cluster, "mail", MAIL_URL)

        def note(find_start):
            for path, found in delays.items():
                rows = eventually(lambda path=path, found=found: receiver.read(path)[len(found) :])
                found.append(rows[0]["time"] - find_start())

        for i in range(REPETITIONS - 1):
            options = ("--name", f"web{i}", "--update-failure-action", "rollback", WEB_IMAGE)
            cluster.swarm("m1", "service", "create", "--constraint", "node.role==manager", *options)
            cluster.swarm("m1", "service", "update", "-d", "--entrypoint", "false", f"web{i}")
            url = f"/services/web{i}"
            note(
                lambda url=url: parse_instant(
                    cluster.api("m1", "GET", url)["UpdateStatus"]["StartedAt"]
                )
            )
        cluster.lab.kill("w1")
        note(lambda: parse_instant(cluster.nodes("m1")["w1"]["UpdatedAt"]) + HOLD_SECONDS)
    return {
        "webhook_seconds": round(max(delays["/hook"]), 2),
        "mail_seconds": round(max(delays["mail"]), 2),
    }


def build_rows(count):
    """Yield the rows of a healthy cluster."""
    from manager.authority.root import create_root
    from manager.certificates import privateca  # noqa: F401 -- a manager with a proxy has loaded it
    from proto import objects
    from proto.levels import FEATURE_LEVEL
    from proto.states import TaskState

    now = time.time()
    root = create_root(now).certificate_pem
    yield objects.Cluster(id="c", feature_level=FEATURE_LEVEL, root_ca_certificate_pem=root)
    description = objects.NodeDescription(
        engine=objects.EngineDescription(feature_level=FEATURE_LEVEL)
    )
    yield objects.Node(
        id="m1", description=description, status=objects.NodeStatus(state=objects.NodeState.READY)
    )
    yield from (objects.ProxySettings(), objects.PrivateCA())
    yield objects.AlertChannel(id="ops", name="ops", url="http://127.0.0.1:9/")
    for name in (f"web{i}" for i in range(count)):
        spec = objects.ServiceSpec(name=name, labels={"swarm.route": f"{name}.test:80"})
        status = objects.TaskStatus(state=TaskState.RUNNING, running_at=now)
        yield objects.Service(id=name, spec=spec)
        yield objects.Task(id=name, service_id=name, slot=1, node_id="m1", status=status)
        dates = {"not_before": now, "not_after": now + 9e6, "renew_at": now + 6e6}
        yield objects.ManagedCertificate(id=f"cluster/{name}.test", chain_pem="x", **dates)


async def report_requests(traffic, view):
    """Give the leader a proxy's report every second."""
    from manager.proxy.reports import note_report
    from proto.routing.proxy import RouteCounters

    counters = [
        RouteCounters(f"web{i}.test", f"web{i}", 10, int(i % 10 == 0), 0.1) for i in range(ROUTES)
    ]
    while True:
        note_report(traffic, view, "m1", counters, time.monotonic())
        await asyncio.sleep(1)


async def measure_reports(view):
    """Return the share of a core that the reports take if no route is checked."""
    from proto.routing.traffic import TrafficLog

    traffic, cpu = TrafficLog(), time.process_time()
    traffic.failures = SimpleNamespace(add=lambda *_: None)
    task = asyncio.create_task(report_requests(traffic, view))
    await asyncio.sleep(IDLE_SECONDS)
    task.cancel()
    return round((time.process_time() - cpu) / IDLE_SECONDS * 100, 3)


async def measure_rules(folder, *, has_traffic):
    """Return what the controllers add to this process."""
    import manager.certificates.reports  # noqa: F401 -- what a manager has anyway
    import node.managers.manager
    import node.node  # noqa: F401
    from manager.controllers.context import Context
    from manager.proxy.table import route_table
    from manager.store import Transaction, View
    from node.process.memory import give_back, use_one_arena
    from proto.clock import SystemClock
    from proto.routing.traffic import TrafficLog

    async def measure_kib():
        gc.collect()
        await asyncio.to_thread(give_back)
        return int(Path("/proc/self/status").read_text().partition("VmRSS:")[2].split()[0])

    use_one_arena()
    view = View.empty()
    for row in build_rows(ROUTES if has_traffic else SERVICES):
        tx = Transaction(view, time.time())
        tx.create(row)
        view = tx.to_view()
    route_table(view)
    before_kib = await measure_kib()
    from manager.controllers.table import ALERTS, LOCAL_ALERTS

    # The store cannot be written, so an alert would end the benchmark.
    store = SimpleNamespace(view=lambda: view)
    raft = SimpleNamespace(status=list, applied_index=1, last_index=1, disk_fault="")
    host = SimpleNamespace(store=store, raft=raft, node_id="m1", leader_node_id=lambda: "m1")
    host.is_majority_lost, host.local_alerts = False, {}
    traffic = TrafficLog()
    host.route_failures, host.outcomes = traffic.failures, traffic.outcomes
    services = SimpleNamespace(config=SimpleNamespace(state_dir=folder))
    context = Context(host, services, SystemClock())
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(row.load()(context)) for row in (ALERTS, LOCAL_ALERTS)]
        if has_traffic:
            tasks.append(group.create_task(report_requests(traffic, view)))
        await asyncio.sleep(5)
        cpu = time.process_time()
        await asyncio.sleep(IDLE_SECONDS)
        cpu = time.process_time() - cpu
        grown_kib = await measure_kib() - before_kib
        for task in tasks:
            task.cancel()
    result = {
        "cpu_percent": round(cpu / IDLE_SECONDS * 100, 3),
        "memory_mib": round(grown_kib / 1024, 2),
    }
    if has_traffic:
        result["reports_cpu_percent"] = await measure_reports(view)
        result["added_cpu_percent"] = round(
            result["cpu_percent"] - result["reports_cpu_percent"], 3
        )
    return result


def main():
    """Measure everything; the rules in a process of their own."""
    if sys.argv[1:] in (["--rules"], ["--routes"]):
        with tempfile.TemporaryDirectory() as folder:
            measuring = measure_rules(Path(folder), has_traffic="--routes" in sys.argv)
            print(json.dumps(asyncio.run(measuring)))
        return
    from tests.bench.historycost import measure_sampling

    rules = json.loads(subprocess.check_output([sys.executable, __file__, "--rules"]))
    routes = json.loads(subprocess.check_output([sys.executable, __file__, "--routes"]))
    history = measure_sampling(SERVICES)
    together = {key: round(rules[key] + history[key], 2) for key in rules}
    print(
        json.dumps(
            measure_latency()
            | {"rules": rules, "routes": routes, "history": history, "together": together}
        )
    )


if __name__ == "__main__":
    main()

"""Compares Swarm with Docker Swarm: three managers and two workers of each, measured in turns.

    measure_peer.py [DIRECTORY] [--rounds 2] [--repetitions 3] [--only one,drain] [--out FILE]

The steps are those of `tests/long/peers/docker_swarm/measure.py`, which uses only the Engine API
and does not know which server it talks to. Each step runs against Swarm, then against Docker, once
per round. Prints a Markdown table. Docker is Debian 13's, unless DIRECTORY has an `up.sh` that
starts another cluster; see `README.md` beside this file.
"""

import argparse
import contextlib
import importlib.util
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from unittest import mock

sys.path.insert(0, str(Path(__file__).parents[2]))
from lab.cgroups import hierarchies
from lab.host import Host
from lab.image import make_rootfs_tar
from lab.lab import Lab
from lab.processes import command_name, outer
from overlay.wireguard.devices import find_wireguard
from tests.bench.measure_memory import memory_kib
from tests.bench.measure_run import pss_kib
from tests.bench.oneserver import measure_servers
from tests.long.peers.docker_swarm.engines import docker_engines
from tests.support import debian

MANAGERS, WORKERS = 3, 2
MANY = 100
REST_SECONDS = 40.0
FINE_POLL_SECONDS = 0.005
SIDES = ("Swarm", "Docker")
PEER = Path(__file__).parents[1] / "long" / "peers" / "docker_swarm"
# The step, the name of its result, and the row's title.
ROWS = (
    ("one", "create_to_running_s", "Start 1 replica, polled every 50 ms"),
    ("one_finely", "create_to_running_s", "Start 1 replica, polled every 5 ms"),
    ("many", "running_s", "Start 100 replicas"),
    ("many", "gone_s", "Remove 100 replicas, with mounts and cgroups"),
    ("scale", "20_to_100_all_running_s", "Scale from 20 to 100 replicas"),
    ("update", "20_replicas_par5_all_new_running_s", "Update 20 replicas: all new tasks run"),
    ("update", "update_status_completed_s", "Update 20 replicas: completed"),
    (
        "unobserved",
        "20_replicas_par5_all_new_running_s",
        "Update without canary: all new tasks run",
    ),
    ("unobserved", "update_status_completed_s", "Update without canary: completed"),
    ("drain", "drain_to_all_20_running_elsewhere_s", "Drain a node"),
    ("kill_leader", "first_create_ok_s", "Leader killed: first write succeeds"),
    ("kill_leader", "first_task_running_s", "Leader killed: first new task runs"),
    ("kill_worker", "replaced_running_s", "Worker killed: its tasks run elsewhere"),
    *(
        (step, f"{role}_{field}_MiB", f"Idle {role}{when}: {title}")
        for step, when in (("idle", ""), ("used", " after the tasks"))
        for role in ("manager", "worker")
        for field, title in (("VmRSS", "RSS"), ("RssAnon", "private (RssAnon)"))
    ),
    ("many", "task_MiB", "Overhead per running task (PSS)"),
    ("server", "VmRSS_MiB", "One server with an application, all processes: RSS"),
    ("server", "RssAnon_MiB", "One server with an application, all processes: private (RssAnon)"),
    ("server", "cpu_%", "One server with an application: idle CPU, of one core"),
)


def load_measure(directory):
    """Import the peer's `measure.py`."""
    if not (directory / "measure.py").is_file():
        raise SystemExit(f"{directory} has no measure.py; leave PEER unset to use {PEER}")
    spec = importlib.util.spec_from_file_location("measure", directory / "measure.py")
    module = importlib.util.module_from_spec(spec)
    with mock.patch.object(sys, "dont_write_bytecode", new=True):  # The directory is not ours.
        spec.loader.exec_module(module)
    return module


@contextlib.contextmanager
def our_cluster(measure, scratch, *, is_encrypted):
    """Run a lab, and yield it in the form that `measure.py` knows."""
    lab = Lab(f"peer{os.getpid()}")

    class Ours(measure.Cluster):
        def __init__(self):
            self.hosts = [member.host for member in lab.members()]
            self.nodes = [
                {
                    "i": number,
                    "ip": one.host.address,
                    "role": one.role,
                    "sock": str(one.host.socket),
                }
                for number, one in enumerate(lab.members())
            ]

        def pid(self, number):
            return self.hosts[number].daemon.pid

        def start(self, number):
            lab.start(self.hosts[number].name)

    lab.up(MANAGERS, WORKERS, spec={"EncryptionConfig": {"EncryptTraffic": is_encrypted}})
    try:
        cluster = Ours()
        for host in cluster.hosts:
            host.exec("swarm", "image", "import", str(scratch / "rootfs.tar"), measure.IMAGE)
        yield cluster
    finally:
        lab.down()


@contextlib.contextmanager
def packaged_cluster(measure, managers=MANAGERS, workers=WORKERS):
    """Run Debian 13's Docker, and yield it in the form that `measure.py` knows."""

    class Packaged(measure.Cluster):
        def __init__(self, engines):
            self.engines = engines
            self.hosts = [engine.host for engine in engines]
            self.nodes = [
                {"i": number, "ip": one.host.address, "role": one.role, "sock": str(one.socket)}
                for number, one in enumerate(engines)
            ]

        def pid(self, number):
            return self.engines[number].daemon.pid

        def start(self, number):
            self.engines[number].start()

    with docker_engines(managers, workers) as engines:
        yield Packaged(engines)


@contextlib.contextmanager
def docker_cluster(measure, scratch, directory):
    """Run a directory's `up.sh` inside one host, with which all its namespaces and mounts end."""
    host = Host("docker", scratch / "d")
    environment = {
        **os.environ,
        "PATH": debian.engine_path(scratch),
        "DS_ROOT": str(host.root),
        "PREFIX": host.cgroup_parent.lstrip("/"),
        "IMG": str(scratch),
    }

    def inside(*command):
        line = host.enter([str(word) for word in command])
        subprocess.run(line, env=environment, stdout=sys.stderr, check=True, timeout=600)

    class Theirs(measure.Cluster):
        hosts = (host,)

        def pid(self, number):
            return outer(host.init_pid, super().pid(number), "dockerd").pid

        def start(self, number):
            inside(self.j["start"], self.nodes[number]["i"])
            measure.wait(lambda: measure.up(self.api(number, 2)), 60)

    try:
        host.start()
        inside("bash", directory / "up.sh", MANAGERS, WORKERS)
        yield Theirs(host.root / "cluster.json")
    finally:
        host.stop()


def node_processes(daemon):
    """Return a daemon and all its helpers, such as containerd, shims, conmon and DNS servers.

    These are the processes in its PID and UTS namespaces, except the init process of the simulated
    host and the `sleep` that keeps it alive. Containers have namespaces of their own.
    """

    def namespaces(pid):
        return [Path(f"/proc/{pid}/ns/{kind}").readlink() for kind in ("pid", "uts")]

    own, found = namespaces(daemon), []
    for entry in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            pid = int(entry.name)
            if namespaces(pid) == own and command_name(pid) not in {"tini", "sleep"}:
                found.append(pid)
    assert daemon in found
    return found


def idle(measure, cluster, _repetitions):
    """Measure the memory of each node: its daemon and all helper processes."""
    found = defaultdict(list)
    for number, node in enumerate(cluster.nodes):
        pids = node_processes(cluster.pid(number))
        print(f"# {node['role']}: {' '.join(map(command_name, pids))}", file=sys.stderr)
        for field in ("VmRSS", "RssAnon"):
            kib = sum(memory_kib(pid, field) for pid in pids)
            found[f"{node['role']}_{field}_MiB"].append(kib / 1024)
    return {name: measure.summ(values) for name, values in found.items()}


def remains(pids, hosts):
    """Count the root file systems and the control groups of a cluster's containers."""
    mounts = sum(Path(f"/proc/{pid}/mountinfo").read_text().count(" - overlay ") for pid in pids)
    groups = 0
    for host in hosts:
        for hierarchy in hierarchies():
            for _, below, _ in os.walk(f"{hierarchy}{host.cgroup_parent}"):
                groups += sum(len(name) == 64 for name in below)
                below[:] = [name for name in below if len(name) != 64]
    return mounts, groups


def many(measure, cluster, repetitions):
    """Start many replicas, and remove them until the kernel has nothing of them."""
    api, found = cluster.api(cluster.leader()), defaultdict(list)
    where = [cluster.pid(number) for number in range(len(cluster.nodes))], cluster.hosts
    for number in range(repetitions):
        before, kib = remains(*where), sum(map(pss_kib, cluster.hosts))

        def grown(before=before):
            return [now - then for now, then in zip(remains(*where), before, strict=True)]

        found["running_s"].append(measure.up_n(cluster, api, f"many{number}", MANY)[1])
        assert min(grown()) >= MANY, "the containers are not where they are counted"
        time.sleep(2)
        found["task_MiB"].append((sum(map(pss_kib, cluster.hosts)) - kib) / 1024 / MANY)
        started = time.perf_counter()
        api("DELETE", f"/services/many{number}")
        measure.wait(lambda: max(grown()) <= 0, 300, 0.1)
        found["gone_s"].append(time.perf_counter() - started)
    return {name: measure.summ(values) for name, values in found.items()}


def one_finely(measure, cluster, repetitions):
    """Ask more often: a task can be quicker than the pause between two questions."""
    with mock.patch.object(measure, "POLL", FINE_POLL_SECONDS):
        return measure.one(cluster, repetitions)


def unobserved(measure, cluster, repetitions):
    """Update without an observed first batch, which Docker never has."""
    plain = measure.spec

    def labelled(*arguments):
        return {**plain(*arguments), "Labels": {"swarm.update.canary": "false"}}

    with mock.patch.object(measure, "spec", labelled):
        return measure.rolling(cluster, repetitions)


OWN_STEPS = {step.__name__: step for step in (idle, many, one_finely, unobserved)} | {"used": idle}
FAILOVER_STEPS = ("kill_leader", "kill_worker")
FAILOVERS_MIN = 5
MEMORY_STEPS = ("idle", "used")
# What kills comes last, since the memory is to be that of daemons which have done all the rest.
STEPS = (
    *("idle", "one", "one_finely", "many", "scale", "update", "unobserved", "drain", "used"),
    *("kill_leader", "kill_worker", "server"),
)


def run_step(measure, cluster, step, repetitions):
    """Return a step's medians, or how it has failed; a limit is never taken for a figure."""
    if step in FAILOVER_STEPS:
        repetitions = max(repetitions, FAILOVERS_MIN)
    try:
        if step in OWN_STEPS:
            found = OWN_STEPS[step](measure, cluster, repetitions)
        else:
            found = measure.STEPS[step](cluster, repetitions)
    except (OSError, measure.ApiError) as error:
        recover(measure, cluster)
        return {"failed": repr(error), "is_timeout": isinstance(error, TimeoutError)}
    results = {name: result for name, result in found.items() if type(result) is dict}
    return {
        "medians": {name: result["median"] for name, result in results.items()},
        "ranges": {name: (result["min"], result["max"]) for name, result in results.items()},
    }


def recover(measure, cluster):
    """Undo what a failed step has left, so that the next one has the whole cluster."""
    for number in range(len(cluster.nodes)):
        if not measure.up(cluster.api(number)):
            cluster.start(number)
    measure.wait(lambda: cluster.leader() is not None)
    api = cluster.api(cluster.leader())
    for service in api("GET", "/services"):
        measure.remove(api, service["Spec"]["Name"], cluster)
    for node in api("GET", "/nodes"):
        if node["Spec"]["Availability"] != "active":
            path = f"/nodes/{node['ID']}/update?version={node['Version']['Index']}"
            api("POST", path, {**node["Spec"], "Availability": "active"})


def _format_range(runs, side, name):
    own = [run["ranges"][name] for run in runs if run["side"] == side and "ranges" in run]
    return f" ({min(map(min, own)):.3g} to {max(map(max, own)):.3g})" if own else ""


def table(runs):
    """Write the medians of all rounds in Markdown, and below them each failed run."""
    lines = ["| | Swarm | Docker Swarm | ratio |", "|---|---|---|---|"]
    for step, name, text in ROWS:
        of_step = [run for run in runs if run["step"] == step]
        if not of_step:
            continue
        medians = []
        for side in SIDES:
            own = [run for run in of_step if run["side"] == side]
            values = [run["medians"][name] for run in own if "medians" in run]
            medians.append(statistics.median(values) if values else None)
        unit, ratio = name.rpartition("_")[2], "none"
        if None not in medians:
            ratio = f"{medians[0] / medians[1]:.2f}"
        shown = ["failed" if one is None else f"{one:.3g} {unit}" for one in medians]
        if step in FAILOVER_STEPS:
            ranges = [_format_range(of_step, side, name) for side in SIDES]
            shown = list(map("".join, zip(shown, ranges, strict=True)))
        lines.append(f"| {' | '.join((text, *shown, ratio))} |")
    failures = [
        f"\n{run['side']}, {run['step']}: {run['failed']}" for run in runs if "failed" in run
    ]
    return "\n".join(lines + failures)


def compare_clusters(options, steps, record):
    """Run steps against both clusters in turn."""
    directory = options.directory.resolve()
    measure = load_measure(directory)
    with contextlib.ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="peer-")))
        make_rootfs_tar(scratch / "rootfs.tar")
        theirs = stack.enter_context(
            docker_cluster(measure, scratch, directory)
            if (directory / "up.sh").is_file()
            else packaged_cluster(measure)
        )
        ours = stack.enter_context(our_cluster(measure, scratch, is_encrypted=options.encryption))
        docker_version = theirs.api()("GET", "/version")["Version"]
        for step in steps:
            rounds = options.rounds
            if step in MEMORY_STEPS:
                time.sleep(REST_SECONDS)
                rounds = 1
            for side, cluster in rounds * list(zip(SIDES, (ours, theirs), strict=True)):
                run = {"step": step, "side": side, "load": round(os.getloadavg()[0], 2)}
                record(run | run_step(measure, cluster, step, options.repetitions))
    print(f"Docker {docker_version}, Linux {os.uname().release}, {os.cpu_count()} CPUs")
    print(f"Swarm's encryption: {find_wireguard() if options.encryption else 'off'}\n")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("directory", type=Path, nargs="?", default=PEER)
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--repetitions", type=int, default=3)
    parser.add_argument("--only", type=lambda text: text.split(","), default=STEPS)
    parser.add_argument("--out", type=Path, help="a file for the figures of each turn, as JSON")
    parser.add_argument("--no-encryption", dest="encryption", action="store_false")
    options = parser.parse_args()
    if not set(options.only) <= set(STEPS):
        parser.error(f"the steps are {', '.join(STEPS)}")
    runs = []

    def record(run):
        runs.append(run)
        print(json.dumps(run), file=sys.stderr, flush=True)
        if options.out:
            options.out.write_text(json.dumps(runs, indent=1))

    if steps := [step for step in options.only if step != "server"]:
        compare_clusters(options, steps, record)
    if "server" in options.only:
        for side, found in zip(SIDES, measure_servers(), strict=True):
            record({"step": "server", "side": side, "load": round(os.getloadavg()[0], 2)} | found)
    print(table(runs))


if __name__ == "__main__":
    main()

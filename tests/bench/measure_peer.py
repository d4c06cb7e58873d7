"""Swarm beside Docker Swarm: three managers and two workers of each, measured in turns.

    measure_peer.py DIRECTORY [--rounds 2] [--repetitions 3] [--only one,drain] [--out FILE]

The directory has `up.sh`, which starts Docker's cluster, and `measure.py`, which speaks the Engine
API alone and does not know whom it asks. Each step runs against ours, then against Docker's, and so
on for each round. Prints a table in Markdown; `README.md` beside this file explains its rows.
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
from lab.processes import outer
from tests import debian
from tests.bench.measure_run import pss_kib

MANAGERS, WORKERS = 3, 2
MANY = 100
REST_SECONDS = 40.0
FINE_POLL_SECONDS = 0.005
SIDES = ("Swarm", "Docker")
# The step, the name of its figure, what that is, and the ratio that is wanted at most.
ROWS = (
    ("one", "create_to_running_s", "1 replica to RUNNING, asked every 50 ms", 0.10),
    ("one_finely", "create_to_running_s", "the same, asked every 5 ms", 0.10),
    ("many", "running_s", "100 replicas to RUNNING", 0.14),
    ("many", "gone_s", "100 removed, their mounts and control groups gone", 0.25),
    ("scale", "20_to_100_all_running_s", "scaled from 20 to 100", 0.12),
    ("update", "20_replicas_par5_all_new_running_s", "update of 20, all are new", 0.70),
    ("update", "update_status_completed_s", "update of 20, completed", 0.85),
    ("unobserved", "20_replicas_par5_all_new_running_s", "no observed batch, all are new", 0.08),
    ("unobserved", "update_status_completed_s", "no observed batch, completed", 0.42),
    ("drain", "drain_to_all_20_running_elsewhere_s", "a node drained", 0.08),
    ("kill_leader", "first_create_ok_s", "leader killed, to the first write", 0.06),
    ("kill_leader", "first_task_running_s", "leader killed, to that task RUNNING", 0.11),
    ("kill_worker", "replaced_running_s", "worker killed, to its tasks RUNNING elsewhere", 0.13),
    ("idle", "manager_MiB", "an idle manager (RSS)", 0.45),
    ("idle", "worker_MiB", "an idle worker (RSS)", 0.45),
    ("used", "manager_MiB", "an idle manager after these tasks", 0.45),
    ("used", "worker_MiB", "an idle worker after these tasks", 0.45),
    ("many", "task_MiB", "a task, beside its own processes (PSS)", 0.05),
)


def load_measure(directory):
    """Import the peer's `measure.py`."""
    missing = [name for name in ("measure.py", "up.sh") if not (directory / name).is_file()]
    if missing:
        raise SystemExit(
            f"{directory} has no {' and no '.join(missing)}; "
            "name the peer's directory: make bench-peer PEER=DIRECTORY"
        )
    spec = importlib.util.spec_from_file_location("measure", directory / "measure.py")
    module = importlib.util.module_from_spec(spec)
    with mock.patch.object(sys, "dont_write_bytecode", new=True):  # The directory is not ours.
        spec.loader.exec_module(module)
    return module


@contextlib.contextmanager
def our_cluster(measure, scratch):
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

    lab.up(MANAGERS, WORKERS)
    try:
        cluster = Ours()
        for host in cluster.hosts:
            host.exec("swarm", "image", "import", str(scratch / "rootfs.tar"), measure.IMAGE)
        yield cluster
    finally:
        lab.down()


@contextlib.contextmanager
def docker_cluster(measure, scratch, directory):
    """Run the peer's cluster inside of one host, with which all its namespaces and mounts end."""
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


def idle(measure, cluster, _repetitions):
    """Measure the daemons with their children, as Docker's has containerd."""
    time.sleep(REST_SECONDS)
    found = defaultdict(list)
    for number, node in enumerate(cluster.nodes):
        pid = cluster.pid(number)
        lists = Path(f"/proc/{pid}/task").glob("*/children")
        children = [int(child) for file in lists for child in file.read_text().split()]
        mib = sum(measure.rss_of(each) or 0 for each in (pid, *children))
        found[f"{node['role']}_MiB"].append(mib)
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
# What kills comes last, since the memory is to be that of daemons which have done all the rest.
STEPS = (
    *("idle", "one", "one_finely", "many", "scale", "update", "unobserved", "drain", "used"),
    *("kill_leader", "kill_worker"),
)


def run_step(measure, cluster, step, repetitions):
    """Return a step's medians, or how it has failed; a limit is never taken for a figure."""
    try:
        if step in OWN_STEPS:
            found = OWN_STEPS[step](measure, cluster, repetitions)
        else:
            found = measure.STEPS[step](cluster, repetitions)
    except (OSError, measure.ApiError) as error:
        recover(measure, cluster)
        return {"failed": repr(error), "is_timeout": isinstance(error, TimeoutError)}
    return {"medians": {name: one["median"] for name, one in found.items() if type(one) is dict}}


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


def table(runs):
    """Write the medians of all rounds in Markdown; a ratio above the wanted one is bold."""
    lines = [
        "| | Swarm | Docker Swarm | ratio | wanted | load | time-outs |",
        "|---|---|---|---|---|---|---|",
    ]
    for step, name, text, wanted in ROWS:
        of_step = [run for run in runs if run["step"] == step]
        if not of_step:
            continue
        medians, timeouts = [], []
        for side in SIDES:
            own = [run for run in of_step if run["side"] == side]
            values = [run["medians"][name] for run in own if "medians" in run]
            medians.append(statistics.median(values) if values else None)
            timeouts.append(str(sum(run.get("is_timeout", False) for run in own)))
        unit, ratio = name.rpartition("_")[2], "none"
        if None not in medians:
            part = round(medians[0] / medians[1], 3)
            ratio = f"{part:.3f}" if part <= wanted else f"**{part:.3f}**"
        shown = ["failed" if one is None else f"{one:.3g} {unit}" for one in medians]
        load = statistics.median(run["load"] for run in of_step)
        cells = (text, *shown, ratio, f"{wanted:.2f}", f"{load:.1f}", " : ".join(timeouts))
        lines.append(f"| {' | '.join(cells)} |")
    failures = [
        f"\n{run['side']}, {run['step']}: {run['failed']}" for run in runs if "failed" in run
    ]
    return "\n".join(lines + failures)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("directory", type=Path)
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--repetitions", type=int, default=3)
    parser.add_argument("--only", type=lambda text: text.split(","), default=STEPS)
    parser.add_argument("--out", type=Path, help="a file for the figures of each turn, as JSON")
    options = parser.parse_args()
    if not set(options.only) <= set(STEPS):
        parser.error(f"the steps are {', '.join(STEPS)}")
    directory = options.directory.resolve()
    measure, runs = load_measure(directory), []
    with contextlib.ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="peer-")))
        make_rootfs_tar(scratch / "rootfs.tar")
        theirs = stack.enter_context(docker_cluster(measure, scratch, directory))
        ours = stack.enter_context(our_cluster(measure, scratch))
        for step in options.only:
            for side, cluster in options.rounds * list(zip(SIDES, (ours, theirs), strict=True)):
                run = {"step": step, "side": side, "load": round(os.getloadavg()[0], 2)}
                runs.append(run | run_step(measure, cluster, step, options.repetitions))
                print(json.dumps(runs[-1]), file=sys.stderr, flush=True)
                if options.out:
                    options.out.write_text(json.dumps(runs, indent=1))
    print(table(runs))


if __name__ == "__main__":
    main()

"""What a node's history costs: `python -m tests.bench.historycost [SERVICES]`, as root.

All services have a task on this one node, which is the worst case for that many.
"""

import asyncio
import gc
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path

DAY = 86_400
MIB = 1 << 20
START = 1_800_000_000 // 3600 * 3600


def _service_id(number):
    return f"{number:025}"


def fill_history(path, services, end=START + 31 * DAY):
    """Write 31 days of samples with the daemon's code, so that expiry has begun in all tiers.

    A sample is taken each minute in the last 7 hours, each 5 minutes in the 2 days before, and each
    30 minutes before that. Finer ones would have been merged into the same rows, and have expired.
    """
    from worker.history.file import HistoryFile
    from worker.history.samples import Sample, Totals

    rng, file, now = random.Random(1), HistoryFile(path), end - 31 * DAY
    # Up to a core, 1 GiB of memory, and 1 MB/s in each of the four directions.
    loads = [rng.random() for _ in range(services)]

    def use(load, seconds):
        kib = int(load * MIB)
        rates = (int(load * 1e6 * seconds * rng.random()) for _ in range(4))
        return Totals(int(load * 1e6 * seconds), kib * seconds, kib, 0, *rates)

    while now < end:
        seconds = 60 if end - now <= 7 * 3600 else 300 if end - now <= 55 * 3600 else 1800
        now += seconds
        used = {_service_id(i): (f"service-{i}", use(x, seconds)) for i, x in enumerate(loads)}
        file.write(Sample(now, seconds, use(8, seconds), used))
        assert file.fault == ""
    return file


def measure_file(services=1000):
    """Return the size of the history's files after a month, and the time of two long queries."""
    with tempfile.TemporaryDirectory() as folder:
        return _describe_file(Path(folder), services)


def _describe_file(folder, services):
    file, end = fill_history(folder / "history.db", services), START + 31 * DAY
    begin = time.perf_counter()
    points = file.read(end, 30 * DAY, _service_id(0)).points
    middle = time.perf_counter()
    rows = file.read(end, 30 * DAY, with_services=True).services
    assert (len(points), len(rows)) == (720, services)
    return {
        "history_mib": round(sum(path.stat().st_size for path in folder.iterdir()) / MIB, 2),
        "service_query_ms": round((middle - begin) * 1000, 1),
        "node_query_ms": round((time.perf_counter() - middle) * 1000, 1),
    }


def measure_sampling(services=1000, samples=60):
    """Return the results of `measure_file`, and what sampling into that file adds to a daemon.

    A new process loads the daemon's other modules, and then the recorder, which reads a real, empty
    cgroup for each task. `cpu_percent` is of one core, with the kernel's time, at one sample each
    minute. `memory_mib` is the growth of its RSS after the trimming that the daemon does.
    """
    from lab.cgroups import make_cgroup, remove_cgroup
    from proto.ids import container_id_of

    parent = f"/swarm-historycost-{os.getpid()}"
    with tempfile.TemporaryDirectory() as folder:
        found = _describe_file(Path(folder), services)
        try:
            make_cgroup(parent)
            for i in range(services):
                make_cgroup(f"{parent}/{container_id_of(_service_id(i))}")
            arguments = ("--child", folder, parent, str(services), str(samples))
            command = [sys.executable, "-m", "tests.bench.historycost", *arguments]
            output = subprocess.check_output(command, cwd=Path(__file__).parents[2])
        finally:
            remove_cgroup(parent)
    return found | json.loads(output)


class _MinuteClock:
    minutes = 0

    def wall(self):
        return START + 31 * DAY + self.monotonic()

    def monotonic(self):
        return 60.0 * self.minutes


def _read_rss_kib():
    return int(Path("/proc/self/status").read_text().partition("VmRSS:")[2].split()[0])


async def _sample(folder, parent, services, samples):
    import engine.routes.services.services
    import worker.agent  # noqa: F401
    from node.process.memory import give_back, use_one_arena
    from proto.objects import ServiceSpec, Task
    from proto.sessions.assignments import Assignment
    from worker.execution.db import WorkerDB  # noqa: F401
    from worker.runtime.linux import cgroups

    async def measure_kib():
        gc.collect()
        await asyncio.to_thread(give_back)
        return _read_rss_kib()

    use_one_arena()
    tasks = [
        Assignment(Task(id=key, service_id=key), ServiceSpec(name=f"service-{i}"))
        for i, key in enumerate(map(_service_id, range(services)))
    ]
    before_kib = await measure_kib()
    import engine.observability.history.table  # noqa: F401
    from worker.history.counters import Kernel
    from worker.history.file import HistoryFile
    from worker.history.recorder import Recorder
    from worker.history.sampler import Sampler

    clock, file, pid = _MinuteClock(), HistoryFile(folder / "history.db"), os.getpid()
    kernel = Kernel(folder, cgroups.detect().version)
    sampler = Sampler(kernel, lambda key: f"{parent}/{key}", clock)
    recorder = Recorder(file, sampler, lambda: [(task, pid) for task in tasks], clock)
    await recorder.record()
    cpu = time.process_time()
    for clock.minutes in range(1, samples + 1):
        await recorder.record()
    cpu = time.process_time() - cpu
    grown_kib = await measure_kib() - before_kib
    newest = file.read(int(clock.wall()), 60, with_services=True)
    assert (file.fault, len(newest.services)) == ("", services)
    recorder.close()
    return {
        "sample_cpu_ms": round(cpu / samples * 1000, 1),
        "cpu_percent": round(cpu / samples / 60 * 100, 3),
        "memory_mib": round(grown_kib / 1024, 2),
    }


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["--child", folder, parent, services, samples]:
            result = asyncio.run(_sample(Path(folder), parent, int(services), int(samples)))
        case arguments:
            result = measure_sampling(*map(int, arguments))
    print(json.dumps(result))

"""The history's file: resolutions, limits, clock jumps, crashes, damage and a full disk."""

import contextlib
import random
import resource
import signal
import sqlite3
import subprocess
import sys

import pytest

from proto.monitoring.history import TIERS, describe_deployment
from proto.objects import ContainerSpec, ServiceSpec, TaskSpec
from worker.history import writing
from worker.history.file import UNSAVED_MAX, HistoryFile
from worker.history.samples import Sample, Totals, subtract_requests
from worker.history.schema import PAGE_BYTES, connect

HOUR, DAY, MIB = 3600, 86_400, 1 << 20
START = 500_000 * HOUR


def use(seconds, cpus=1.0, mib=100):
    """Return the totals of a steady load, which also receives 1,000 bytes each second."""
    kib = mib * 1024
    return Totals(int(cpus * 1e6 * seconds), kib * seconds, kib, 0, 0, 0, 1000 * seconds, 0)


def sample(end, seconds=60, services=("web",), **load):
    """Return a sample in which the node and each service have the same load."""
    used = {name: (name, use(seconds, **load)) for name in services}
    return Sample(end, seconds, use(seconds, **load), used)


def write_all(path, samples):
    """Write in one transaction, which is much faster."""
    with contextlib.closing(connect(path, 100 * MIB)) as db:
        writing.write_samples(db, samples, (), 100 * MIB)


def minutes(count, **more):
    """Return a sample for each minute from `START`."""
    return [sample(START + 60 * i, **more) for i in range(1, count + 1)]


@pytest.fixture
def path(tmp_path):
    """A file that does not exist yet."""
    return tmp_path / "history.db"


def test_each_resolution_has_the_mean_and_the_peak(path):
    """One busy minute is diluted in the longer steps, except for its peak."""
    write_all(path, [*minutes(59), sample(START + HOUR, cpus=61, mib=700)])
    found = {}
    for step, span in TIERS:
        history = HistoryFile(path).read(START + HOUR, span, "web")
        last = history.points[-1]
        assert (history.step_seconds, last.time) == (step, START + HOUR - step)
        assert (last.peak_memory_bytes, last.receive_rate) == (700 * MIB, 1000)
        found[step] = len(history.points), last.cpus, last.memory_bytes // MIB
    assert found == {60: (60, 61, 700), 600: (6, 7, 160), 3600: (1, 2, 110)}
    assert path.stat().st_mode & 0o777 == 0o600


def test_a_service_counts_only_for_the_time_that_it_ran(path):
    """Means are over the node's whole time, so that those of services add up."""
    write_all(path, [sample(START + 60, services=("web", "job")), sample(START + 120)])
    rows = HistoryFile(path).read(START + 120, HOUR, with_services=True).services
    assert [(row.name, row.cpus, row.memory_bytes // MIB) for row in rows] == [
        ("web", 1, 100),
        ("job", 0.5, 50),
    ]
    assert HistoryFile(path).read(START + 120, HOUR, "unknown").points == []


def test_the_file_stops_growing_after_30_days_of_changing_services(path):
    """Each day has a new service, whose name expires with its last row."""
    sizes = []
    for month in range(3):
        hours = range(month * 744 + 1, (month + 1) * 744 + 1)
        write_all(path, [sample(START + i * HOUR, HOUR, (f"s{i // 24}",)) for i in hours])
        sizes.append(path.stat().st_size)
    history = HistoryFile(path).read(START + hours[-1] * HOUR, 30 * DAY, with_services=True)
    assert len(history.points) == 720
    assert sizes[2] <= sizes[1] + 2 * PAGE_BYTES
    with contextlib.closing(sqlite3.connect(path)) as db:
        assert db.execute("SELECT count(*) FROM series").fetchone() == (31,)


def test_at_the_size_limit_services_lose_their_oldest_steps_and_the_node_none(path):
    """The means of services cover only the steps that are left."""
    file, names = HistoryFile(path, MIB // 2), [f"s{i}" for i in range(100)]
    for row in minutes(150, services=names):
        file.write(row)
        assert file.fault == ""
    end = START + 150 * 60
    points = file.read(end, 6 * HOUR, "s7").points
    assert path.stat().st_size <= MIB // 2
    assert (10 < len(points) < 150, points[-1].time) == (True, end - 60)
    history = file.read(end, 6 * HOUR, with_services=True)
    assert (len(history.points), {row.cpus for row in history.services}) == (150, {1})


@pytest.mark.parametrize("jump", [400 * DAY, -400 * DAY, -1800])
def test_a_clock_that_jumps_erases_nothing_and_causes_no_spike(path, jump):
    """The clock is wrong for five samples, and is then corrected."""
    write_all(path, minutes(60))
    write_all(path, [sample(START + HOUR + jump + 60 * i) for i in range(5)])
    write_all(path, [sample(START + HOUR + 60)])
    points = HistoryFile(path).read(START + HOUR + 60, 6 * HOUR, "web").points
    assert [(point.time, point.cpus) for point in points] == [
        (START + 60 * i, 1) for i in range(61)
    ]


def test_scaling_is_no_deployment_but_a_rollback_is(path, monkeypatch):
    """A rollback reuses a version's number, and a restarted daemon reports old tasks again."""

    def deployed(version, image, time):
        spec = ServiceSpec(name="web", task=TaskSpec(ContainerSpec(image=f"{image}@sha256:00")))
        return describe_deployment("id", version, spec, START + time)

    file = HistoryFile(path)
    for task in ((1, "a", 1), (2, "a", 2), (3, "b", 3), (3, "b", 4), (2, "a", 5), (3, "b", 4)):
        file.write(None, [deployed(*task)])
    rows = file.read(START + 60, HOUR).deployments
    assert [(row.version, row.image) for row in rows] == [(1, "a"), (3, "b"), (2, "a")]
    assert file.read(START + DAY, HOUR).deployments == []
    monkeypatch.setattr(writing, "DEPLOYMENTS_MAX", 2)
    file.write(None, [deployed(5, "c", 6)])
    assert [row.version for row in file.read(START + DAY, HOUR, "id").deployments] == [2, 5]


_CRASH = """
import os, pathlib, sys
from worker.history.file import HistoryFile
from worker.history.samples import Sample, Totals, subtract_requests

class Services(dict):
    calls = 0
    def items(self):
        self.calls += 1
        if self.calls == 4:  # Two of the three resolutions are written.
            os.kill(os.getpid(), 9)
        return super().items()

services = Services({f"{i:025}": ("s", Totals(*[10**9] * 8)) for i in range(5000)})
HistoryFile(pathlib.Path(sys.argv[1])).write(Sample(float(sys.argv[2]), 60, Totals(), services))
"""


def test_a_crash_during_a_write_loses_only_that_sample(path):
    """The process is killed after SQLite has written part of the transaction to the file."""
    write_all(path, minutes(30))
    before, size = HistoryFile(path).read(START + HOUR, HOUR, "web"), path.stat().st_size
    done = subprocess.run([sys.executable, "-c", _CRASH, path, str(START + 31 * 60)], check=False)
    assert (done.returncode, path.stat().st_size > size) == (-signal.SIGKILL, True)
    assert HistoryFile(path).read(START + HOUR, HOUR, "web") == before
    assert (path.stat().st_size, list(path.parent.glob("*.damaged"))) == (size, [])


def test_a_damaged_page_loses_only_its_rows(path):
    """The first round of queries finds the damage; the three resolutions had 335 points."""
    write_all(path, minutes(300, services=[f"s{i}" for i in range(20)]))
    with path.open("r+b") as file:
        file.seek(path.stat().st_size // PAGE_BYTES // 2 * PAGE_BYTES)
        file.write(b"\xff" * PAGE_BYTES)
    damaged = path.read_bytes()
    counts = [
        len(HistoryFile(path).read(START + 5 * HOUR, span, "s3").points) for _, span in TIERS * 2
    ]
    assert 335 - 10 < sum(counts[3:]) < 335
    assert path.with_name("history.db.damaged").read_bytes() == damaged


@pytest.mark.parametrize("seed", range(4))
def test_recording_goes_on_after_any_damage(path, seed):
    """Random bytes change in the header, the schema or anywhere, and the file may be cut off."""
    write_all(path, minutes(40, services=[f"s{i}" for i in range(10)]))
    intact, rng = path.read_bytes(), random.Random(seed)
    for _ in range(15):
        data = bytearray(intact)
        for _ in range(rng.choice((1, 10, 100))):
            end = rng.choice((100, PAGE_BYTES, len(data), len(data)))
            data[rng.randrange(end)] = rng.randrange(256)
        path.write_bytes(data[: rng.choice((len(data), len(data), rng.randrange(len(data))))])
        file = HistoryFile(path)
        for _, span in TIERS:
            file.read(START + HOUR, span, with_services=True)
            file.read(START + HOUR, span, "s1")
        file.write(sample(START + DAY, services=("new",), cpus=3))
        assert file.fault == ""
        assert [point.cpus for point in file.read(START + DAY, 60).points] == [3]


@contextlib.contextmanager
def files_limited(size):
    """Let the kernel refuse to write beyond a size, as a full disk does."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def test_the_machines_samples_wait_for_a_disk_that_takes_none(path, monkeypatch):
    """The history stays readable meanwhile, and the log has one warning."""
    warnings = []
    monkeypatch.setattr("worker.history.file.log.warning", lambda *a, **_: warnings.append(a))
    file, (first, *refused, last) = HistoryFile(path), minutes(UNSAVED_MAX + 10)
    file.write(first)
    with files_limited(0):
        for row in refused:
            file.write(row)
        during = file.read(START + 60, HOUR, "web").points
    assert (len(during), len(warnings), str(path) in file.fault) == (1, 1, True)
    file.write(last)
    node, web = (file.read(int(last.end), 30 * DAY, name).points for name in ("", "web"))
    assert (file.fault, sum(point.seconds for point in node)) == ("", (UNSAVED_MAX + 2) * 60)
    assert [(point.seconds, point.cpus) for point in web] == [(60, 1), (60, 1)]


def test_requests_are_summed_by_route_and_expire(path):
    """A step without requests has a point too, and a proxy's counts may begin again."""
    counts = subtract_requests(
        {"a": (5, 1), "b": (90, 0)}, {"a": (15, 3), "b": (4, 4), "c": (1, 0)}
    )
    write_all(path, [sample(START + 60)._replace(requests=counts), sample(START + 120)])
    history = HistoryFile(path).read_requests(START + 120, HOUR, ["a", "b"])
    assert [(p.requests, p.errors) for p in history.requests] == [(14, 6), (0, 0)]
    write_all(path, minutes(400)[2:])
    with contextlib.closing(sqlite3.connect(path)) as db:
        assert db.execute("SELECT DISTINCT tier FROM requests").fetchall() == [(1,), (2,)]

"""Reading log files, as they lie on the disk while somebody writes them."""

import asyncio
import os
from contextlib import aclosing

import pytest

from proto.clock import SystemClock
from proto.sessions.logs import LogOptions
from proto.system.pacing import Pace
from worker.runtime.linux import syscalls
from worker.runtime.linux.inotify import Watches
from worker.runtime.logs.logpaths import open_all, paths
from worker.runtime.logs.reader import LogReader

STAMP = "2026-11-24T03:53:14.599484004+00:00"


class Log:
    """A container's log, to which a test writes."""

    def __init__(self, directory):
        self.directory = directory
        self.path = directory / "log"
        self.count = 0

    def write(self, lines):
        """Add numbered lines."""
        with self.path.open("a") as file:
            for _ in range(lines):
                self.count += 1
                file.write(f"{STAMP} stdout F {self.count}\n")

    def rotate(self):
        """Begin another file."""
        self.path.rename(self.directory / "log.1")
        self.write(1)

    def reader(self, *, details=(), **options):
        """Read it."""
        options = LogOptions(**options)
        return LogReader(self.directory, options, SystemClock(), Watches(), details, pace=Pace())


@pytest.fixture
def log(tmp_path):
    """Give an empty log."""
    return Log(tmp_path)


@pytest.mark.parametrize("tail", [-1, 5, 10])
@pytest.mark.parametrize("is_rotated", [False, True])
async def test_a_reading_ends_where_the_output_ended_when_it_began(log, tail, is_rotated):
    """A container that prints faster than a client reads does not keep the client for ever."""
    log.write(10)
    found = []
    async with aclosing(log.reader(tail=tail).records(None)) as records:
        async for record in records:
            found.append(int(record.data))
            assert len(found) <= 10
            log.write(3)
            if is_rotated and len(found) == 1:
                log.rotate()
    assert found == list(range(1, 11))[-tail if tail >= 0 else 0 :]


async def test_lines_have_what_the_driver_tells_with_them(log):
    """The same for all lines of a container."""
    log.write(2)
    details = (("team", "x"),)
    async with aclosing(log.reader(details=details).records(None)) as records:
        assert [record.details async for record in records] == [details, details]


def test_files_that_are_renamed_meanwhile_are_opened_as_they_are(tmp_path, monkeypatch):
    """A rotation between the list and the opening leaves out no file, and doubles none."""
    for name, text in (("log.2", "1"), ("log.1", "2"), ("log", "3")):
        (tmp_path / name).write_text(text)
    listed, calls = paths, []

    def rotate_after(directory):
        found = listed(directory)
        calls.append(found)
        if len(calls) == 1:
            for old, new in (("log.2", "log.3"), ("log.1", "log.2"), ("log", "log.1")):
                (tmp_path / old).rename(tmp_path / new)
        return found

    monkeypatch.setattr("worker.runtime.logs.logpaths.paths", rotate_after)
    opened = open_all(tmp_path)
    try:
        assert [os.read(descriptor, 9) for descriptor in opened] == [b"1", b"2", b"3"]
    finally:
        for descriptor in opened:
            os.close(descriptor)


@pytest.mark.parametrize("is_rotated", [False, True])
async def test_output_that_was_deleted_on_a_full_disk(log, is_rotated):
    """Readers are told that some is missing, and get all the rest, nothing of it twice."""
    log.write(10_000)
    with log.path.open("r+b") as file:
        syscalls.punch_hole(file.fileno(), 1 << 18)
    if is_rotated:
        log.rotate()
    gap, *rest = [record async for record in log.reader().records(None)]
    assert gap.stream == "stderr"
    assert b"older output is missing here" in gap.data
    numbers = [int(record.data) for record in rest]
    assert numbers == list(range(numbers[0], log.count + 1))
    assert 3_000 < numbers[0] < 6_000
    last = [record.data async for record in log.reader(tail=3).records(None)]
    assert [int(data) for data in last] == numbers[-3:]
    assert [one async for one in log.reader(tail=9_000).records(None)] == [gap, *rest]
    with min(log.directory.glob("log*"), key=lambda path: path.stat().st_mtime).open("r+b") as old:
        syscalls.punch_hole(old.fileno(), 1 << 20)
    left = [record async for record in log.reader().records(None)]
    assert left == ([gap, rest[-1]] if is_rotated else [])


@pytest.mark.parametrize("lines", [1, 50])
@pytest.mark.parametrize("keeps_offset", [False, True])
async def test_a_follower_continues_after_a_truncation(log, lines, keeps_offset):
    """The file may have grown past its former size, and conmon may write after a hole."""
    log.write(10)
    async with (
        asyncio.timeout(30),
        aclosing(log.reader(follow=True).records(asyncio.Event().wait)) as records,
    ):
        assert [int((await anext(records)).data) for _ in range(10)] == list(range(1, 11))
        size = log.path.stat().st_size
        os.truncate(log.path, 0)
        with log.path.open("r+") as file:
            file.seek(size if keeps_offset else 0)
            file.write(f"{STAMP.replace(':14.', ':15.')} stdout F after\n" * lines)
        assert [(await anext(records)).data for _ in range(lines)] == [b"after\n"] * lines

"""The daemon's log: its lines, and what becomes of them where they cannot be written."""

from __future__ import annotations

import errno
import json
import os
import subprocess
import sys
from datetime import UTC, datetime

import pytest
import structlog

from node.process.logging import LossyLog, Stamp, as_json
from pki.identity import Credentials


@pytest.fixture
def disk(monkeypatch):
    """A log file on a disk with so many bytes of room; returns what stands in it."""
    written = bytearray()
    room = [10**9]

    def write(_descriptor: int, data: bytes) -> int:
        if room[0] <= 0:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        taken = data[: room[0]]
        room[0] -= len(taken)
        written.extend(taken)
        return len(taken)

    monkeypatch.setattr(os, "write", write)
    return written, room


@pytest.mark.parametrize("left", range(40))
def test_a_full_disk_costs_lines_and_says_how_many(disk, left: int) -> None:
    """Wherever it fills, writing raises nothing; afterwards the number of lost lines is told."""
    written, room = disk
    log = LossyLog(2)
    log.write('{"event": "one"}\n')
    room[0] = left
    for _ in range(5):
        log.write('{"event": "lost"}\n')
    room[0] = 10**9
    log.write('{"event": "two"}\n')
    lines = written.decode().splitlines()
    whole = left // len('{"event": "lost"}\n')
    told = [json.loads(line) for line in lines if "log_lines_dropped" in line]
    assert [one["count"] for one in told] == [5 - whole]
    assert lines[0] == '{"event": "one"}'
    assert lines[-1] == '{"event": "two"}'


@pytest.mark.parametrize(
    "value",
    [
        "t1",
        3,
        0.25,
        True,
        None,
        "",
        'a "quoted"\n\x1b[31m line',
        "Zürich\u202e",
        ("a", "b"),
        b"raw",
    ],
)
def test_each_value_is_written_as_structlog_would(value: object) -> None:
    """The quick way is for plain values only, and its text is the same to the last space."""
    line = {"event": "task_created", "value": value, "slot": 1}
    assert as_json(None, "info", line) == structlog.processors.JSONRenderer()(None, "info", line)


def test_a_secret_in_an_object_stays_out_of_the_log() -> None:
    """Objects are shown by their `repr`, which hides it."""
    credentials = Credentials(certificate_pem=b"", key_pem=b"PRIVATE", roots_pem=b"")
    assert "PRIVATE" not in str(as_json(None, "info", {"event": "x", "with": credentials}))


def test_a_line_has_its_time_to_the_microsecond() -> None:
    """Also when another second has begun."""

    class Hands:
        at = 0.0

        def wall(self) -> float:
            return self.at

        def monotonic(self) -> float:
            return self.at

    clock = Hands()
    stamp = Stamp(clock)
    for clock.at in (1_800_000_000.25, 1_800_000_000.5, 1_800_000_061.000125):
        text = stamp(None, "info", {})["timestamp"]
        assert datetime.fromisoformat(text) == datetime.fromtimestamp(clock.at, UTC)


def test_lines_for_the_journal_have_priorities(tmp_path) -> None:
    """Only if standard error is the stream that systemd names."""
    program = (
        "import structlog; from node.process.logging import configure_logging; "
        "configure_logging(is_debug=False); log = structlog.get_logger(); "
        "log.info('a'); log.warning('b'); log.exception('c')"
    )
    for is_journal, starts in ((True, ["<6>", "<4>", "<3>"]), (False, ['{"e'] * 3)):
        with (tmp_path / "log").open("w+") as file:
            found = os.fstat(file.fileno())
            stream = f"{found.st_dev}:{found.st_ino}" if is_journal else "1:1"
            environment = os.environ | {"JOURNAL_STREAM": stream}
            subprocess.run(
                [sys.executable, "-c", program], stderr=file, env=environment, check=True
            )
            file.seek(0)
            assert [line[:3] for line in file] == starts

"""The audit log's files, readers, limits and syslog copy."""

import asyncio
import contextlib
import json
import threading
import time

import pytest

from engine.audit import budget, log, merge
from engine.audit.files import FILE_COUNT, AuditFiles
from engine.audit.log import AuditLog
from engine.audit.merge import MergedLog
from engine.audit.record import AuditRecord, Notice, Selection, lines_of, moment_of
from engine.audit.settings import SIZE_BYTES_MIN, AuditSettings
from engine.audit.syslog import SyslogSender
from node.settings.dockerdkeys import arguments_of
from node.settings.options import parse_options
from proto.clock import SystemClock
from proto.errors import InvalidError, ResourceExhaustedError, UnavailableError
from proto.sessions.managers import ManagerPeer

EVERYTHING = Selection()
START = time.time()


def record(number, result="ok", **fields):
    """Make a record whose time grows with its number."""
    time_ = moment_of(START - 1000 + number / 1000)
    return AuditRecord(time=time_, i_d=str(number), result=result, action="a.b", **fields)


def stored(files, selection=EVERYTHING, running=()):
    """Read the IDs and results in the files."""
    with contextlib.closing(files.snapshot()) as snapshot:
        return [(found.i_d, found.result) for found in snapshot.records(selection, running)]


@pytest.fixture
def files(tmp_path):
    """Files with the smallest limit."""
    with contextlib.closing(AuditFiles(tmp_path / "audit", SIZE_BYTES_MIN)) as made:
        yield made


@pytest.fixture
async def audit(tmp_path):
    """A log with the default settings."""
    made = AuditLog(tmp_path / "audit", AuditSettings(), SystemClock())
    yield made
    await made.close()


async def read(audit):
    """Return all stored records."""
    return [found async for found in audit.read(EVERYTHING, follows=False) if found is not None]


@pytest.mark.parametrize("batch", [1, 5000])
def test_the_files_keep_the_newest_records_within_the_limit(files, tmp_path, batch):
    """Also if one batch is larger than the whole log."""
    for start in range(0, 5000, batch):
        files.append(lines_of([record(number) for number in range(start, start + batch)]))
    sizes = [path.stat().st_size for path in (tmp_path / "audit").iterdir()]
    assert len(sizes) == FILE_COUNT
    assert SIZE_BYTES_MIN * 0.8 < sum(sizes) <= SIZE_BYTES_MIN
    numbers = [int(number) for number, _ in stored(files)]
    assert numbers == list(range(numbers[0], 5000))


def test_a_snapshot_outlives_rotations(files):
    """A slow reader gets what was there when it began."""
    files.append(lines_of([record(1)]))
    with contextlib.closing(files.snapshot()) as snapshot:
        files.append(lines_of([record(number) for number in range(2, 5000)]))
        assert [found.i_d for found in snapshot.records(EVERYTHING, ())] == ["1"]


@pytest.mark.parametrize("damage", [b'{"Time":"20', bytes(100_000), b"\xff\n[]\n\n"])
def test_damage_costs_no_other_record(files, tmp_path, damage):
    """A power loss leaves half a line, or zeros."""
    files.append(lines_of([record(1)]))
    files.close()
    with (tmp_path / "audit/audit.log").open("ab") as file:
        file.write(damage)
    files.append(lines_of([record(2)]))
    assert stored(files) == [("1", "ok"), ("2", "ok")]


def test_a_start_is_shown_only_if_the_result_is_late_or_missing(files):
    """Without a result it is running or, after a crash, unknown."""
    starts = [record(number, "running") for number in range(1, 5)]
    files.append(lines_of([*starts, record(1), record(2, "failed", seconds=5.0)]))
    assert stored(files, running={"3"}) == [
        *(("2", "running"), ("3", "running"), ("4", "unknown")),
        *(("1", "ok"), ("2", "failed")),
    ]


def test_records_are_selected_by_time_and_user(files):
    """A user is named by name or ID."""
    files.append(lines_of([record(1, user="a"), record(2, user_i_d="a"), record(3, user="ab")]))
    assert stored(files, Selection(user="a")) == [("1", "ok"), ("2", "ok")]
    assert stored(files, Selection(since=record(2).time)) == [("3", "ok")]


async def test_a_follower_gets_each_record_once(audit):
    """Whether it was written, waiting to be written, or added during the read."""
    audit.add(record(1))
    await read(audit)
    audit.add(record(2))
    async with contextlib.aclosing(audit.read(EVERYTHING, follows=True)) as records:
        assert await anext(records) == record(1)
        audit.add(record(3, "running"))
        audit.add(record(3))
        audit.add(record(4, "running"))
        assert [await anext(records) for _ in range(4)] == [
            *(record(2), None, record(3), record(4, "running"))
        ]


async def test_a_follower_that_falls_behind_is_told(audit, monkeypatch):
    """It gets what was kept, and then an error instead of a gap."""
    monkeypatch.setattr(log, "AHEAD_RECORDS_MAX", 2)
    records = audit.read(EVERYTHING, follows=True)
    assert await anext(records) is None
    for number in range(5):
        audit.add(record(number))
    assert [await anext(records), await anext(records)] == [record(0), record(1)]
    with pytest.raises(ResourceExhaustedError):
        await anext(records)


async def test_records_that_could_not_be_written_are_counted(audit, tmp_path):
    """The next one that is written says how many."""
    (tmp_path / "audit").touch()
    audit.add(record(1))
    audit.add(record(2))
    with pytest.raises(UnavailableError):
        await read(audit)
    (tmp_path / "audit").unlink()
    audit.add(record(3))
    lost, kept = await read(audit)
    assert (lost.action, lost.details, kept) == ("audit.write", {"lost": "2"}, record(3))


async def test_a_disk_that_hangs_blocks_no_caller(audit, monkeypatch):
    """Records wait up to a limit, and the loss beyond it is recorded."""
    monkeypatch.setattr(log, "QUEUED_BATCHES_MAX", 2)
    hangs, resumes, append = threading.Event(), threading.Event(), AuditFiles.append

    def hanging(self, lines):
        hangs.set()
        resumes.wait(60)
        append(self, lines)

    monkeypatch.setattr(AuditFiles, "append", hanging)
    for number in range(6):
        audit.add(record(number, "running"))
        audit._flush()
        await asyncio.to_thread(hangs.wait, 60)
    resumes.set()
    found = await read(audit)
    assert [each.i_d for each in found] == ["0", "1-lost", "1", "2"]
    assert found[1].details == {"lost": "3"}


async def test_a_deleted_file_is_created_again(audit, tmp_path):
    """Somebody may delete it to free disk space."""
    audit.add(record(1))
    await read(audit)
    (tmp_path / "audit/audit.log").unlink()
    audit.add(record(2))
    assert await read(audit) == [record(2)]


def test_strangers_cause_a_limited_number_of_records():
    """The next record says how many were omitted."""
    bucket = budget.Budget()
    taken = [bucket.take(5000.0) for _ in range(budget.BURST_MAX + 7)]
    assert taken == [0] * budget.BURST_MAX + [None] * 7
    assert bucket.take(5000.0 + budget.REFILL_SECONDS) == 7
    assert bucket.take(5000.0 + budget.REFILL_SECONDS) is None


def merged(logs, *, follows=False):
    """Merge fake managers, each with a list of records or an error."""

    async def open_(manager, selection):
        found = logs[manager.node_id]
        if isinstance(found, Exception):
            raise found
        for each in filter(selection.has, found):
            yield each
        yield None
        await asyncio.Event().wait()

    def managers():
        return {ManagerPeer(name, ""): name for name in logs}

    return MergedLog(managers, open_, EVERYTHING, follows=follows).lines()


async def test_logs_are_merged_by_time_with_copies_only_for_missing_managers():
    """A manager that was removed counts as missing."""
    copies = [record(2, via="m2"), record(4, via="m3"), record(6, via="gone")]
    logs = {
        "m1": [record(1), *copies],
        "m2": [record(3), record(5)],
        "m3": UnavailableError("timeout"),
    }
    assert [line async for line in merged(logs)] == [
        Notice("cannot read the audit log of manager m3: timeout"),
        *(record(1), record(3), copies[1], record(5), copies[2]),
        Notice(is_current=True),
    ]


async def test_a_follower_picks_up_managers_that_return_or_are_new(monkeypatch):
    """It warns of a failure once."""
    monkeypatch.setattr(merge, "RETRY_SECONDS", 0.01)
    logs = {"m1": UnavailableError("timeout")}
    async with asyncio.timeout(60), contextlib.aclosing(merged(logs, follows=True)) as lines:
        assert (await anext(lines)).warning
        assert (await anext(lines)).is_current
        await asyncio.sleep(0.05)
        logs["m1"] = [record(1)]
        assert await anext(lines) == Notice("manager m1 is readable again")
        assert await anext(lines) == record(1)
        logs["m2"] = [record(2)]
        assert await anext(lines) == record(2)


async def test_a_follower_does_not_repeat_what_a_copy_has_shown(monkeypatch):
    """The manager that was asked returns with its own record of that request."""
    monkeypatch.setattr(merge, "RETRY_SECONDS", 0.01)
    logs = {"m1": [record(1, via="m2")], "m2": UnavailableError("timeout")}
    async with asyncio.timeout(60), contextlib.aclosing(merged(logs, follows=True)) as lines:
        assert [await anext(lines) for _ in range(3)][1] == record(1, via="m2")
        logs["m2"] = [record(1), record(2)]
        assert [await anext(lines) for _ in range(2)][1] == record(2)


async def test_a_bug_in_a_feed_ends_the_stream(monkeypatch):
    """It is not waited for."""
    monkeypatch.setattr(merge, "RETRY_SECONDS", 0.01)
    with pytest.raises(KeyError):
        await anext(merged({"m1": KeyError()}))


async def test_syslog_gets_the_records_that_were_made_while_it_was_away(audit, tmp_path):
    """Each is one line, whatever a user has put into a name."""
    path = tmp_path / "syslog"
    target = parse_options(["--audit-syslog", f"unix://{path}"]).audit.syslog
    sender = SyslogSender(audit, target, "m1")
    sending = asyncio.create_task(sender.run())
    await asyncio.sleep(0)
    audit.add(record(1, object="a\n<0>b"))
    audit.add(record(2, "denied"))
    connections = asyncio.Queue()
    async with asyncio.timeout(60):
        while not sender._is_failing:  # noqa: ASYNC110 -- it has no event for that
            await asyncio.sleep(0.01)
        server = await asyncio.start_unix_server(lambda *ends: connections.put_nowait(ends), path)
        reader, writer = await connections.get()
        lines = [(await reader.readline()).decode().split(" ", 7) for _ in range(2)]
    sending.cancel()
    writer.close()
    server.close()
    await asyncio.gather(sending, return_exceptions=True)
    assert [(line[0], line[2], line[3]) for line in lines] == [
        ("<86>1", "m1", "swarm-audit"),
        ("<83>1", "m1", "swarm-audit"),
    ]
    assert json.loads(lines[0][7])["Object"] == "a\n<0>b"


@pytest.mark.parametrize(
    "option",
    [
        *("--audit-max-size=1k", "--audit-max-size=lots", "--audit-max-size=-1"),
        *("--audit-syslog=logs:514", "--audit-syslog=udp://", "--audit-level=some"),
        "--audit-syslog-ca=/etc/hostname",
    ],
)
def test_a_wrong_option_is_named(option):
    """The daemon does not start with it."""
    with pytest.raises(InvalidError, match=option.partition("=")[0]):
        parse_options([option])


def test_a_ca_file_is_checked_at_the_start(tmp_path):
    """Otherwise only the daemon's log would tell that nothing is sent."""
    (tmp_path / "text").write_text("no certificate")
    for name in ("absent", "text"):
        with pytest.raises(InvalidError, match=f"--audit-syslog-ca .*{name}"):
            parse_options(["--audit-syslog=tcp+tls://logs", f"--audit-syslog-ca={tmp_path / name}"])


def test_false_in_the_config_file_turns_the_log_off():
    """TOML has a word for that, which people will try."""
    assert arguments_of(b"audit-level = false", is_toml=True)[0] == ["--audit-level=off"]

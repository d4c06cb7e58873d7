"""Output that is sent to log servers, which come late, go away and forget to answer."""

import asyncio
import contextlib
import os
import socket
import tempfile
from pathlib import Path

import msgspec
import pytest

from proto.errors import SettingsRefusedError
from proto.objects import Driver
from proto.sessions.logs import LogOptions
from worker.runtime.logs.servers import sending
from worker.task.container import log_of

SECONDS = 30


@pytest.fixture(autouse=True)
def _soon(monkeypatch):
    """Try again soon."""
    monkeypatch.setattr(sending, "RETRY_SECONDS", 0.05)


@pytest.fixture
def short_path():
    """A directory for sockets, whose paths may have 107 characters only."""
    with tempfile.TemporaryDirectory(prefix="sw-") as path:
        yield path


def sent_to(name, **options):
    """Make a container's log settings."""
    given = {key.replace("_", "-"): value for key, value in options.items()}
    return log_of(Driver(name=name, options=given), tag_fields={"ID": "box", "Name": "box"})


class Server:
    """Takes streams; `answer` gets each message and returns what to say, or None to hang up."""

    def __init__(self, path, answer=None):
        self.path = path
        self.taken = b""
        self.answer = answer
        self._server = None
        self._writers = set()
        self._came = asyncio.Event()

    async def __aenter__(self):
        self._server = await asyncio.start_unix_server(self._serve, self.path)
        return self

    async def __aexit__(self, *_):
        self._server.close()
        for writer in self._writers:
            writer.close()
        Path(self.path).unlink(missing_ok=True)  # From Python 3.13, the server does that.

    async def _serve(self, reader, writer):
        self._writers.add(writer)
        with contextlib.suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                self.taken += data
                self._came.set()
                if self.answer is not None:
                    said = self.answer(data)
                    if said is None:
                        break
                    writer.write(said)
        writer.close()

    async def until(self, text):
        """Wait for a text."""
        async with asyncio.timeout(SECONDS):
            while text not in self.taken:
                self._came.clear()
                await self._came.wait()


async def ended(runtime, wanted):
    """Run a container to its end."""
    await runtime.create(wanted)
    await runtime.start(wanted.id)
    async with asyncio.timeout(SECONDS):
        await runtime.wait(wanted.id)


async def test_a_server_that_comes_late_gets_every_line_once(make, config, short_path):
    """Neither the container nor the daemon waits for it, and the next daemon goes on."""
    path = f"{short_path}/log"
    settings = sent_to("syslog", syslog_address=f"unix://{path}")
    wanted = config("for i in 1 2 3; do echo line $i; done", log=settings)
    first = make()
    async with Server(path) as server:
        await ended(first, wanted)
        await server.until(b"line 3")
        await first.close()
    other = config("for i in 4 5 6; do echo line $i; done", log=settings)
    second = make()
    await ended(second, other)
    await second.close()

    third = make()
    await third.list_containers()
    async with Server(path) as later:
        await later.until(b"line 6")
        await third.remove(wanted.id)
        await third.remove(other.id)
    lines = (server.taken + later.taken).decode().splitlines()
    assert [line.partition(": ")[2] for line in lines] == [f"line {one}" for one in range(1, 7)]
    assert all(f" box[{os.getpid()}]: " in line for line in lines)


async def test_the_rest_is_sent_before_a_container_is_removed(runtime, config, short_path):
    """`docker run --rm` removes it as soon as it has ended."""
    path = f"{short_path}/log"
    settings = sent_to("syslog", syslog_address=f"unix://{path}")
    wanted = config("i=0; while [ $i -lt 5000 ]; do echo n$i; i=$((i+1)); done", log=settings)
    async with Server(path) as server:
        await ended(runtime, wanted)
        await runtime.remove(wanted.id)
        await server.until(b"n4999\n")
    assert server.taken.count(b"\n") == 5000


async def test_a_running_container_is_removed_at_once(runtime, config, short_path):
    """Nobody waits for the end of its output; the last line is sent."""
    path = f"{short_path}/log"
    settings = sent_to("syslog", syslog_address=f"unix://{path}")
    wanted = config("echo running; sleep 1000", log=settings)
    async with Server(path) as server:
        await runtime.create(wanted)
        await runtime.start(wanted.id)
        await server.until(b"running")
        async with asyncio.timeout(sending.FINISH_SECONDS_MAX):
            await runtime.remove(wanted.id)


async def test_a_container_without_its_server_is_removed(runtime, config, short_path, monkeypatch):
    """What could not be sent is gone, and the log says so."""
    monkeypatch.setattr(sending, "FINISH_SECONDS_MAX", 0.2)
    script = "i=0; while [ $i -lt 3000 ]; do echo n$i; i=$((i+1)); done"
    wanted = config(script, log=sent_to("syslog", syslog_address=f"unix://{short_path}/none"))
    await ended(runtime, wanted)
    assert len([one async for one in runtime.logs(wanted.id, LogOptions())]) == 3000
    async with asyncio.timeout(SECONDS):
        await runtime.remove(wanted.id)


async def test_fluentd_gets_again_what_it_has_not_confirmed(runtime, config, short_path):
    """It hangs up once without an answer."""
    path, calls = f"{short_path}/fluent", []

    def answer(data):
        tag, entries, option = msgspec.msgpack.decode(data)
        calls.append((tag, [entry[1]["log"] for entry in entries]))
        return msgspec.msgpack.encode({"ack": option["chunk"]}) if len(calls) > 1 else None

    options = {"fluentd_address": f"unix://{path}", "fluentd_request_ack": "true"}
    wanted = config("echo precious", log=sent_to("fluentd", **options))
    async with Server(path, answer) as server:
        await ended(runtime, wanted)
        await runtime.remove(wanted.id)
        await server.until(b"precious")
    assert calls == [("box", ["precious"])] * 2


async def test_a_long_line_reaches_the_journal_as_a_file(runtime, config, short_path):
    """A datagram could not carry it. Where there is no journal, the container is refused."""
    path = f"{short_path}/journal"
    log = sent_to("journald")
    log = msgspec.structs.replace(log, target=msgspec.structs.replace(log.target, address=path))
    script = "echo short; head -c 900000 /dev/zero | tr '\\0' x; echo"
    wanted = config(script, log=log)
    with pytest.raises(SettingsRefusedError, match="journald is not enabled on this host"):
        await runtime.create(wanted)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as journal:
        journal.bind(path)
        journal.settimeout(SECONDS)
        await ended(runtime, wanted)
        first = await asyncio.to_thread(journal.recv, 1 << 16)
        assert b"MESSAGE=short\n" in first
        _, (descriptor,), _, _ = await asyncio.to_thread(socket.recv_fds, journal, 10, 1)
        content = os.pread(descriptor, 1 << 20, 0)
        os.close(descriptor)
        assert b"MESSAGE=" + b"x" * 900_000 + b"\n" in content
        await runtime.remove(wanted.id)

"""The channel between builder and daemon, the limits, and the emulator check."""

import asyncio
import contextlib
import socket

import pytest

from node.settings.options import parse_options
from proto.errors import InvalidError, UnavailableError
from worker.build.channel import HostChannel, serve_calls
from worker.build.host.cgroup import limit_files
from worker.build.messages import Publish
from worker.build.settings import BuildLimits
from worker.build.steps.running import check_platform
from worker.diskspace import reserve_bytes
from worker.images.formats.config import ImagePlatform

CALL = Publish(build=1, tags=("a",))


@contextlib.asynccontextmanager
async def connected(handle):
    """Provide a channel to a handler, and the task that serves it."""
    ours, theirs = socket.socketpair()
    serving = asyncio.create_task(serve_calls(theirs, handle))
    channel = HostChannel(*await asyncio.open_unix_connection(sock=ours))
    reading = asyncio.create_task(channel.run())
    yield channel, serving
    serving.cancel()
    await asyncio.wait({serving, reading})
    await asyncio.sleep(0)


def test_notes_and_errors_reach_the_caller():
    """The error keeps its class."""

    async def handle(call, notify):
        notify(call.tags[0])
        raise InvalidError("no")

    async def run():
        async with connected(handle) as (channel, _):
            with pytest.raises(InvalidError, match="no"):
                await channel.call(CALL, None, notes.append)

    notes = []
    asyncio.run(run())
    assert notes == ["a"]


def test_a_cancelled_call_returns_after_the_daemon_has_cleaned_up():
    """And when the daemon goes, waiting calls fail."""
    events = []

    async def handle(_call, notify):
        try:
            notify("begun")
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.01)
            events.append("cleaned")

    async def run():
        async with connected(handle) as (channel, serving):
            call = asyncio.create_task(channel.call(CALL, None, lambda _: call.cancel()))
            await asyncio.wait({call})
            assert (call.cancelled(), events) == (True, ["cleaned"])
            with pytest.raises(UnavailableError, match="daemon has stopped"):
                await channel.call(CALL, None, lambda _: serving.cancel())

    asyncio.run(run())


def test_options_and_defaults():
    """Defaults follow the machine, and 0 lifts a limit."""
    default = parse_options([]).build_limits
    assert (default.memory_on(1000), default.nano_cpus_on(10)) == (500, 9 * 10**9)
    assert (default.cache_on(1000), default.cache_on(1 << 50)) == (100, 20 << 30)
    options = ["--build-memory=0", "--build-cpus=1.5", "--build-cache-size=1k"]
    assert parse_options(options).build_limits == BuildLimits(
        memory_bytes=0, nano_cpus=1_500_000_000, cache_bytes=1024
    )
    assert (reserve_bytes(1000), reserve_bytes(1 << 50)) == (100, 1 << 30)


@pytest.mark.parametrize(
    "option",
    ["--build-memory=1m", "--build-cpus=-1", "--build-pids-limit=-1", "--build-disk-limit=big"],
)
def test_invalid_options(option):
    """The message names the option."""
    with pytest.raises(InvalidError, match=option.partition("=")[0]):
        parse_options([option])


def test_cgroup_files():
    """Version 1 takes the limit with swap only after that without."""
    unified = limit_files(2, 1 << 30, 1_500_000_000)
    assert (unified["cpu.max"], unified["cpu.weight"]) == ("150000 100000", "10")
    assert (unified["memory.max"], unified["memory.swap.max"]) == (str(1 << 30), "0")
    assert list(limit_files(1, 0, 0).items())[-2:] == [
        ("memory.limit_in_bytes", "-1"),
        ("memory.memsw.limit_in_bytes", "-1"),
    ]


def test_a_foreign_platform_needs_an_enabled_emulator(tmp_path):
    """32-bit programs of the same family need none."""
    own, foreign = ImagePlatform("linux", "amd64"), ImagePlatform("linux", "arm64")
    check_platform(own, ImagePlatform("linux", "386"), tmp_path)
    (tmp_path / "qemu-aarch64").write_text("disabled\n")
    with pytest.raises(InvalidError, match="linux/arm64 on this linux/amd64 node"):
        check_platform(own, foreign, tmp_path)
    (tmp_path / "qemu-aarch64").write_text("enabled\n")
    check_platform(own, foreign, tmp_path)

"""Copies into a container whose client goes away."""

import asyncio
import gc

import pytest

from tests.support.containers import DirectoryRuntime
from worker.images.work import StreamReader
from worker.standalone.files import ContainerFiles


async def test_a_client_that_leaves_causes_no_alarm(tmp_path):
    """Its stream breaks, and the request is cancelled: nobody waits for the reason any more."""
    (tmp_path / "root").mkdir()
    (tmp_path / "scratch").mkdir()
    alarms = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: alarms.append(context))
    is_read, is_over = asyncio.Event(), asyncio.Event()

    async def source():
        is_read.set()
        await is_over.wait()
        raise ConnectionResetError
        yield b""

    stream, loop = source(), asyncio.get_running_loop()

    def reader(stop):
        return StreamReader(stream, loop, stop)

    files = ContainerFiles(DirectoryRuntime(tmp_path / "root"), "c" * 64, tmp_path / "scratch")
    writing = asyncio.create_task(files.write("/", reader, keeps_kinds=False))
    await is_read.wait()
    is_over.set()
    writing.cancel()
    with pytest.raises(asyncio.CancelledError):
        await writing
    del writing
    gc.collect()
    await asyncio.sleep(0)
    assert alarms == []

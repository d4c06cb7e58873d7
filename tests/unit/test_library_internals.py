"""Undocumented behaviour of libraries that no other test covers; see `PRIVATE_APIS.md`."""

import asyncio
import contextlib
import logging
import os
import signal
import subprocess
import sys
import warnings

from aiohttp import web
from aiohttp.http import HttpProcessingError

from engine.http.transport.takeover import Answered, detached
from lab.processes import _Lasting
from stack.printing import to_yaml


@contextlib.asynccontextmanager
async def connected(path, handler, **options):
    """Serve a handler on a Unix socket, and yield the streams of a client."""
    runner = web.ServerRunner(web.Server(handler, **options))
    await runner.setup()
    await web.UnixSite(runner, str(path)).start()
    reader, writer = await asyncio.open_unix_connection(path)
    try:
        async with asyncio.timeout(60):
            yield reader, writer
    finally:
        writer.close()
        await runner.cleanup()


async def test_pipe_transport_reads_at_most_max_size():
    """Without the attribute, the first read would return all ten bytes."""
    loop = asyncio.get_running_loop()
    received = asyncio.Queue()

    class Receiver(asyncio.Protocol):
        def data_received(self, data):
            received.put_nowait(data)

    read_end, write_end = os.pipe()
    transport, _ = await loop.connect_read_pipe(Receiver, os.fdopen(read_end, "rb", 0))
    with contextlib.closing(transport):
        transport.max_size = 4
        os.write(write_end, b"0123456789")
        os.close(write_end)
        assert await received.get() == b"0123"


def test_lasting_process_is_dropped_without_a_warning():
    """`Popen` would report that the process is still running."""
    process = _Lasting(["sleep", "1000"])
    pid = process.pid
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        del process
    os.kill(pid, signal.SIGKILL)
    os.waitpid(pid, 0)
    assert caught == []


async def test_takeover_gets_the_bytes_after_the_request(tmp_path):
    """The server passes them to the new parser, and writes no response of its own."""

    async def echo(request):
        async with detached(request) as (own, rest):
            with own:
                own.send(rest)
        return Answered()

    async with connected(tmp_path / "s", echo) as (reader, writer):
        head = b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
        writer.write(head + b"in")
        assert await reader.read() == b"in"


async def test_malformed_request_is_logged_with_http_processing_error(tmp_path, caplog):
    """`engine.http.transport.serverlog` recognises the record by this exception."""

    async def not_found(_request):
        raise web.HTTPNotFound

    logger = logging.getLogger("test_library_internals")
    caplog.set_level(logging.DEBUG, logger.name)
    async with connected(tmp_path / "s", not_found, logger=logger) as (reader, writer):
        writer.write(b"GET / HTTP/1.1\r\nno colon\r\n\r\n")
        assert b" 400 " in await reader.read()
    errors = [record.exc_info[1] for record in caplog.records if record.exc_info]
    assert [isinstance(error, HttpProcessingError) for error in errors] == [True]


def test_aiohttp_loads_root_certificates_on_import():
    """If it loaded them later, `node.start` would set `SSL_CERT_FILE` in vain."""
    program = (
        "import ssl\n"
        "ssl.SSLContext.set_default_verify_paths = lambda _: print('loaded')\n"
        "import aiohttp"
    )
    assert b"loaded" in subprocess.check_output([sys.executable, "-c", program])


def test_yaml_is_written_without_anchors():
    """A value that occurs twice is written twice."""
    shared = {"driver": "local"}
    text = to_yaml({"services": {}, "volumes": {"a": shared, "b": shared}}, is_expanded=False)
    assert text.count("driver: local") == 2

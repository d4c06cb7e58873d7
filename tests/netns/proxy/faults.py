"""Tasks that fail a request in the way that its path names, and count how often they got it."""

import asyncio
import collections
import contextlib
import re
import socket
import struct

from proto.routing.proxy import Server
from tests.support.listeners import stop_accepting

FAULTS = ("unread", "closed", "reset", "garbage", "gateway", "partial", "silent")
HTTP2_FAULTS = ("closed", "refused")
_PAGE = b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: 2\r\n\r\nok"
_PARTIAL = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n"
# Source: RFC 9113, sections 3.4, 6 and 7.
_PREFACE_BYTES, _HEADERS, _RST_STREAM, _SETTINGS, _REFUSED_STREAM = 24, 1, 3, 4, 7


def _frame(kind, stream, payload=b""):
    return len(payload).to_bytes(3) + bytes([kind, 0]) + stream.to_bytes(4) + payload


class FaultyTasks:
    """`/FAULT/ID` fails, and other paths succeed. HTTP/2 tasks fail as `http2_fault` says."""

    def __init__(self):
        self.received = collections.Counter()
        self.abandoned = set()
        self.http2_fault = ""
        self.servers = []

    @contextlib.asynccontextmanager
    async def running(self):
        """Run three tasks of the service `web`, and three of `rpc`."""
        async with contextlib.AsyncExitStack() as stack:
            for i in range(6):
                name, handle = ("web", self._http1) if i < 3 else ("rpc", self._http2)
                server = Server(task_id=f"{name}.{i}", address=f"127.3.0.{i + 1}", port=8000)
                listener = await asyncio.start_server(handle, server.address, server.port)
                # From Python 3.12 on, `async with` would wait until all clients have left.
                stack.callback(listener.close)
                stack.push_async_callback(stop_accepting, listener)
                self.servers.append(server)
            yield self

    async def _http1(self, reader, writer):
        # HAProxy's checks connect and leave.
        gone = contextlib.suppress(asyncio.IncompleteReadError, ConnectionError)
        with contextlib.closing(writer), gone:
            while await self._answer(reader, writer):
                pass

    async def _answer(self, reader, writer):  # noqa: C901 -- a table
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        path = head.split()[1]
        fault = path.split("/")[1]
        self.received[path] += 1
        length = re.search(r"(?i)content-length: (\d+)", head)
        if length and fault not in ("unread", "large"):
            await reader.readexactly(int(length[1]))
        if fault in ("unread", "reset"):
            linger = struct.pack("ii", 1, 0)
            writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        elif fault == "garbage":
            writer.write(b"no HTTP\r\n\r\n")
        elif fault == "gateway":
            writer.write(_PAGE.replace(b"200 OK", b"502 Bad Gateway"))
            return True
        elif fault == "large":
            writer.write(_PAGE.replace(b"200 OK", b"413 Content Too Large"))
            writer.write_eof()
            await asyncio.sleep(0.05)
        elif fault == "unframed":
            writer.write(b"HTTP/1.0 200 OK\r\n\r\n" + bytes(int(path.split("/")[2])))
        elif fault == "hinted":
            writer.write(b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n")
            await asyncio.sleep(0.05)
        elif fault == "partial":
            writer.write(_PARTIAL)
            await asyncio.sleep(0.05)
        elif fault in ("silent", "events"):
            writer.write(_PARTIAL * (fault == "events"))
            with contextlib.suppress(ConnectionError):
                await reader.read()
            self.abandoned.add(path)
        elif fault != "closed":
            writer.write(_PAGE)
            return True
        return False

    async def _http2(self, reader, writer):
        gone = contextlib.suppress(asyncio.IncompleteReadError, ConnectionError)
        with contextlib.closing(writer), gone:
            await reader.readexactly(_PREFACE_BYTES)
            writer.write(_frame(_SETTINGS, 0))
            while True:
                header = await reader.readexactly(9)
                await reader.readexactly(int.from_bytes(header[:3]))
                if header[3] == _HEADERS:
                    self.received[self.http2_fault] += 1
                    if self.http2_fault == "closed":
                        return
                    stream = int.from_bytes(header[5:])
                    writer.write(_frame(_RST_STREAM, stream, _REFUSED_STREAM.to_bytes(4)))

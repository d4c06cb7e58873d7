"""Requests to the image store on other nodes, and downloads of blobs.

The event loop only connects. A thread does TLS and HTTP, and passes the data straight to the disk
and to the unpacker, so that a download takes no turn of the event loop and little memory.
"""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import socket
import ssl
import threading
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from http import HTTPStatus
from pathlib import Path
from typing import NamedTuple, override

import msgspec
import structlog

from proto.errors import (
    ConflictError,
    CorruptError,
    DeniedError,
    NotFoundError,
    PreconditionError,
    ResourceExhaustedError,
    SwarmError,
    UnavailableError,
    make_error,
    reason_of,
)
from proto.images.storenames import STORE_PATH
from proto.objects import ImageBlob
from proto.parsing.address import split_port
from proto.parsing.json_text import JsonError, decode_json
from proto.text import printable
from worker.images.blobs.encoding import decoding
from worker.images.blobs.verify import Consume, in_blob_thread, read_verified
from worker.images.work import Reader, Watched, await_shielded

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


CONNECT_SECONDS_MAX = 2.0
SILENCE_SECONDS_MAX = 10.0
"""How long another node may send nothing before the next one is tried."""

AVOIDED_SECONDS = 30.0
"""How long a node that could not be reached is tried last."""

ANSWER_BYTES_MAX = 1 << 20
_REASONS_SHOWN_MAX = 3
_ERRORS: Mapping[int, type[SwarmError]] = {
    HTTPStatus.BAD_REQUEST: PreconditionError,
    HTTPStatus.FORBIDDEN: DeniedError,
    HTTPStatus.NOT_FOUND: NotFoundError,
    HTTPStatus.CONFLICT: ConflictError,
    HTTPStatus.INSUFFICIENT_STORAGE: ResourceExhaustedError,
}


class Peer(NamedTuple):
    """Another node's API.

    Attributes:
        name: what messages call the node.
        connect: provides a connected socket.
        tls: the context for the handshake; None if the connection is secure already.
        server_name: the name that the node's certificate must have.
    """

    name: str
    connect: Callable[[], AbstractAsyncContextManager[socket.socket]]
    tls: ssl.SSLContext | None = None
    server_name: str = ""


class _BusyError(UnavailableError):
    """The other node works, but sends as many blobs as it may."""


class _ErrorBody(msgspec.Struct, frozen=True):
    message: str = ""


@contextlib.asynccontextmanager
async def tcp_connection(address: str) -> AsyncIterator[socket.socket]:
    """Provide a socket that is connected with `host:port`.

    Raises:
        UnavailableError: nothing accepts the connection in time.
    """
    loop = asyncio.get_running_loop()
    with contextlib.ExitStack() as stack:
        with _network_errors():
            async with asyncio.timeout(CONNECT_SECONDS_MAX):
                host, port = split_port(address, "address")
                family, *_, target = (await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM))[
                    0
                ]
                connected = stack.enter_context(socket.socket(family, socket.SOCK_STREAM))
                connected.setblocking(False)
                connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                await loop.sock_connect(connected, target)
        yield connected


@contextlib.contextmanager
def _network_errors() -> Iterator[None]:
    """Tell errors of the connection from those of the disk, which are `OSError`s as well."""
    try:
        yield
    except (OSError, http.client.HTTPException) as error:
        raise UnavailableError(printable(reason_of(error), 200)) from error


class _Connection(http.client.HTTPConnection):
    """HTTP on a socket that is connected already."""

    def __init__(self, peer: Peer, connected: socket.socket) -> None:
        super().__init__("swarm")
        self._peer = peer
        self._connected = connected

    @override
    def connect(self) -> None:
        self.sock = self._connected.dup()
        self.sock.settimeout(SILENCE_SECONDS_MAX)
        if self._peer.tls is not None:
            self.sock = self._peer.tls.wrap_socket(
                self.sock, server_hostname=self._peer.server_name
            )


class _Body:
    """A reader of a response, for which a lost connection is an error and not the end."""

    def __init__(self, response: http.client.HTTPResponse) -> None:
        self._response = response

    def read(self, size: int, /) -> bytes:
        with _network_errors():
            data = self._response.read(size)
        if not data and self._response.length:
            raise UnavailableError("the connection was closed during the transfer")
        return data


def _refusal(status: int, body: bytes) -> SwarmError:
    try:
        message = printable(decode_json(body, _ErrorBody).message, 500)
    except JsonError:
        message = f"HTTP status {status}"
    if status == HTTPStatus.TOO_MANY_REQUESTS:
        return _BusyError(message)
    return make_error(_ERRORS.get(status, UnavailableError), message, {"kind": "", "reference": ""})


def read_all(body: Reader) -> bytes:
    """Return a short response."""
    return body.read(ANSWER_BYTES_MAX)


async def request[T](
    peer: Peer,
    method: str,
    path: str,
    read: Callable[[Reader], T],
    body: bytes | None = None,
    *,
    accepts_gzip: bool = False,
) -> T:
    """Send a request for a path below `STORE_PATH`; `read` gets the response in a thread.

    Raises:
        UnavailableError: the node cannot be reached, or the connection broke.
        SwarmError: the node has rejected the request.
    """
    async with peer.connect() as connected:

        def exchange(stop: threading.Event) -> T:
            with contextlib.closing(_Connection(peer, connected)) as connection:
                with _network_errors():
                    headers = {"Accept-Encoding": "gzip"} if accepts_gzip else {}
                    connection.request(method, STORE_PATH + path, body, headers)
                    response = connection.getresponse()
                with response:
                    if response.status >= HTTPStatus.BAD_REQUEST:
                        raise _refusal(response.status, read_all(_Body(response)))
                    if response.getheader("Content-Encoding") != "gzip":
                        return read(Watched(_Body(response), stop))
                    with decoding(Watched(_Body(response), stop), "the response") as plain:
                        return read(Watched(plain, stop))

        work = asyncio.ensure_future(in_blob_thread(exchange, Path("the image store")))
        try:
            return await await_shielded(work)
        except asyncio.CancelledError:
            with contextlib.suppress(OSError):  # The other node may have closed it.
                connected.shutdown(socket.SHUT_RDWR)  # This wakes the thread.
            work.cancel()
            await asyncio.gather(work, return_exceptions=True)
            raise


class Downloader:
    """Downloads blobs, and remembers the nodes that could not be reached."""

    def __init__(self) -> None:
        """Begin without failures."""
        self._failed_at: dict[str, float] = {}

    async def download(
        self,
        peers: Sequence[Peer],
        image: str,
        blob: ImageBlob,
        target: Path | None,
        consume: Consume,
    ) -> None:
        """Write a verified blob of an image to a file, from the first node that has it intact.

        A node that sends a damaged blob is told so, and replaces its copy. Nodes that are only busy
        are asked again. Without a `target`, only `consume` gets the blob.

        Raises:
            UnavailableError: none of the nodes has sent the blob; the message has their reasons.
            ResourceExhaustedError: the disk is full.
        """
        now = asyncio.get_running_loop().time
        self._failed_at = {
            name: time for name, time in self._failed_at.items() if now() - time < AVOIDED_SECONDS
        }
        waiting = sorted(peers, key=lambda peer: peer.name in self._failed_at)
        reasons = []

        def save(body: Reader) -> None:
            if target is None:
                read_verified(body, blob, consume=consume)
                return
            with target.open("wb") as file:
                read_verified(body, blob, file.write, consume)

        while waiting:
            peer = waiting.pop(0)
            try:
                path = f"/blobs/{blob.digest}?image={image}"
                await request(peer, "GET", path, save, accepts_gzip=True)
            except _BusyError:
                waiting.append(peer)
            except CorruptError:
                log.warning("damaged_blob_received", digest=blob.digest, source=peer.name)
                reasons.append(f"{peer.name}: its copy is damaged")
                await _report_damage(peer, image, blob)
            except (UnavailableError, NotFoundError, DeniedError, PreconditionError) as error:
                if isinstance(error, UnavailableError):
                    self._failed_at[peer.name] = now()
                reasons.append(f"{peer.name}: {error.message}")
            else:
                return
        shown = "; ".join(sorted(reasons)[:_REASONS_SHOWN_MAX]) or "there is no other node to ask"
        raise UnavailableError(f"no node has sent the blob {blob.digest} ({shown})")


async def _report_damage(peer: Peer, image: str, blob: ImageBlob) -> None:
    try:
        await request(peer, "POST", f"/blobs/{blob.digest}/verify?image={image}", read_all)
    except SwarmError as error:
        log.warning("damage_not_reported", source=peer.name, error=error.message)

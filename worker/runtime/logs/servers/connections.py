"""Connections with log servers: datagrams, streams with or without TLS, and sockets of the node."""

from __future__ import annotations

import asyncio
import errno
import socket
import ssl
from pathlib import Path
from typing import Any, Protocol, cast

import msgspec

from proto.containers.logtargets import LogTarget
from proto.errors import SettingsRefusedError
from proto.system import linux
from proto.system.tlsrules import accept_plain_cas

CONNECT_SECONDS_MAX = 10.0
RECEIPT_SECONDS_MAX = 30.0
_ANSWER_BYTES = 1 << 16


class LogConnection(Protocol):
    """An open connection."""

    async def send(self, message: bytes) -> None:
        """Send a message; a slow receiver makes the caller wait.

        Raises:
            OSError: the connection broke.
        """

    async def confirm(self, receipt: str) -> None:
        """Wait until the receiver has confirmed what was sent.

        Raises:
            OSError: it has not, or the connection broke.
        """

    def close(self) -> None:
        """Close the connection."""


def refuse_missing(target: LogTarget | None) -> None:
    """Refuse the node's own journal where there is none. Other log servers may come later.

    Raises:
        SettingsRefusedError: journald does not run here.
    """
    if target is not None and target.driver == "journald" and not Path(target.address).exists():
        raise SettingsRefusedError(
            "journald is not enabled on this host: start systemd-journald, or choose another "
            "driver, such as --log-driver local"
        )


async def connect(target: LogTarget) -> LogConnection:
    """Connect with a log server.

    Raises:
        OSError: it cannot be reached, or its certificate is not valid.
    """
    async with asyncio.timeout(CONNECT_SECONDS_MAX):
        if target.transport in {"udp", "unixgram"}:
            return await _datagrams(target)
        if target.transport == "unix":
            try:
                return _StreamConnection(*await asyncio.open_unix_connection(target.address))
            except OSError as error:
                if error.errno != errno.EPROTOTYPE or target.driver != "syslog":
                    raise
            return await _datagrams(target)  # Most syslog servers have such a socket.
        context = await asyncio.to_thread(_tls, target) if target.transport == "tcp+tls" else None
        return _StreamConnection(
            *await asyncio.open_connection(target.address, target.port, ssl=context)
        )


def _tls(target: LogTarget) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=target.authorities or None)
    accept_plain_cas(context)
    if target.is_unchecked:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    if target.certificate:
        context.load_cert_chain(target.certificate, target.key or None)
    return context


async def _datagrams(target: LogTarget) -> _DatagramConnection:
    loop = asyncio.get_running_loop()
    family, address = socket.AF_UNIX, cast("Any", target.address)
    if target.transport == "udp":
        found = await loop.getaddrinfo(target.address, target.port, type=socket.SOCK_DGRAM)
        family, address = found[0][0], found[0][4]
    opened = socket.socket(family, socket.SOCK_DGRAM)
    opened.setblocking(False)
    try:
        await loop.sock_connect(opened, address)
    except BaseException:
        opened.close()
        raise
    return _DatagramConnection(opened)


class _DatagramConnection:
    """A socket for datagrams."""

    def __init__(self, opened: socket.socket) -> None:
        self._socket = opened

    async def send(self, message: bytes) -> None:
        loop = asyncio.get_running_loop()
        try:
            await loop.sock_sendall(self._socket, message)
        except OSError as error:
            if error.errno != errno.EMSGSIZE or self._socket.family != socket.AF_UNIX:
                raise
            self._send_as_file(message)

    def _send_as_file(self, message: bytes) -> None:
        """Pass a message that is too long as a sealed file in memory, which journald reads."""
        descriptor = linux.memfd_create("log", is_sealable=True)
        with open(descriptor, "wb", buffering=0) as file:  # noqa: PTH123 -- a descriptor
            file.write(message)
            linux.seal(descriptor)
            socket.send_fds(self._socket, [b""], [descriptor])

    async def confirm(self, receipt: str) -> None:
        assert not receipt, "only streams are answered"

    def close(self) -> None:
        self._socket.close()


class _StreamConnection:
    """A connection that carries one message after the other."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    async def send(self, message: bytes) -> None:
        if self._reader.at_eof():
            raise ConnectionResetError(errno.ECONNRESET, "the log server has closed the connection")
        self._writer.write(message)
        await self._writer.drain()

    async def confirm(self, receipt: str) -> None:
        if not receipt:
            return
        answer = b""
        async with asyncio.timeout(RECEIPT_SECONDS_MAX):
            while data := await self._reader.read(_ANSWER_BYTES):
                answer += data
                if _is_receipt(answer, receipt):
                    return
                if len(answer) > _ANSWER_BYTES:
                    break
        raise ConnectionAbortedError(
            errno.ECONNABORTED, "the log server did not acknowledge the message"
        )

    def close(self) -> None:
        self._writer.close()


def _is_receipt(answer: bytes, receipt: str) -> bool:
    try:
        decoded = msgspec.msgpack.decode(answer)
    except msgspec.DecodeError:
        return False  # More is to come.
    return isinstance(decoded, dict) and decoded.get("ack") == receipt

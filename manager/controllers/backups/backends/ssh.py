"""The connection to an SFTP server, through OpenSSH's client. All jobs share it.

It ends soon after its last use. Credentials reach ssh in memory files.
"""

from __future__ import annotations

import asyncio
import contextlib
import posixpath
from collections.abc import AsyncIterator
from pathlib import Path

from msgspec.structs import replace

from manager.backups.targets.sshlogin import (
    Login,
    build_ssh_command,
    explain_ssh_error,
    is_ssh_outage,
)
from manager.controllers.backups.backends import sftpwire as wire
from manager.controllers.backups.backends.base import describe_failure
from proto.errors import reason_of
from proto.system.waiting import cancel_tasks, until_first
from proto.world import create_context
from worker.backups.restic import ErrorLines
from worker.children import end_tool, hold_in_memory, start_tool

_SILENCE_SECONDS_MAX = 120
_IDLE_SECONDS = 10
_PACKET_BYTES_MAX = 1 << 20
_connections: dict[Login, Connection] = {}


class Connection:
    """One ssh process, and the requests that wait for it."""

    def __init__(self, login: Login) -> None:
        """Start to connect."""
        self.extensions: set[bytes] = set()
        self.host_keys = login.host_keys
        self._login, self._home = login, ""
        self._sink: asyncio.StreamWriter | None = None
        self._waiting: dict[int, asyncio.Future[wire.Reply | None]] = {}
        self._number = self._users = self._silent_seconds = 0
        self._failure, self._is_away = "", False
        self._is_settled = asyncio.Event()
        # It does not belong to the job that happens to open it.
        self._task = asyncio.create_task(self._run(), context=create_context())

    @contextlib.asynccontextmanager
    async def use(self) -> AsyncIterator[Connection]:
        """Wait for the server's greeting, and keep the connection open during a block."""
        self._users += 1
        try:
            await self._is_settled.wait()
            if self._failure:
                raise describe_failure(self._failure, is_away=self._is_away)
            yield self
        finally:
            self._users -= 1

    def send(self, kind: wire.Kind, *fields: wire.Field) -> asyncio.Future[wire.Reply | None]:
        """Send a request, whose reply `receive` returns. Callers limit how many are pending.

        A field of the type `str` is a path.
        """
        assert self._sink is not None
        pending: asyncio.Future[wire.Reply | None] = asyncio.get_running_loop().create_future()
        if self._failure:
            pending.set_result(None)
            return pending
        self._number = (self._number + 1) % (1 << 32)
        if not self._waiting:
            self._silent_seconds = 0
        self._waiting[self._number] = pending
        if not self._sink.is_closing():
            located = (posixpath.join(self._home, f) if isinstance(f, str) else f for f in fields)
            self._sink.write(wire.encode_packet(kind, self._number, *located))
        return pending

    async def receive(self, pending: asyncio.Future[wire.Reply | None]) -> wire.Reply:
        """Return a reply, or raise `ProviderError` if the connection has ended."""
        reply = await pending
        if reply is None:
            raise describe_failure(self._failure, is_away=self._is_away)
        return reply

    async def call(self, kind: wire.Kind, *fields: wire.Field) -> wire.Reply:
        """Send a request, and return its reply."""
        return await self.receive(self.send(kind, *fields))

    def _close(
        self, reason: str = "the SSH connection was closed", *, is_away: bool = True
    ) -> None:
        if not self._failure:
            self._failure, self._is_away = reason, is_away
            del _connections[self._login]
            self._is_settled.set()
            for pending in self._waiting.values():
                if not pending.done():
                    pending.set_result(None)

    async def _run(self) -> None:
        try:
            with (
                hold_in_memory(f"{self._login.key}\n") as key,
                hold_in_memory(f"{self._login.host_keys}\n") as host_keys,
            ):
                command = build_ssh_command(self._login, str(key), str(host_keys))
                process = await start_tool(command, {})
                try:
                    await until_first(self._converse(process, host_keys), self._watch_silence())
                finally:
                    await end_tool(process)
        except OSError as error:
            self._close(error.strerror or reason_of(error), is_away=False)
        finally:
            self._close()

    async def _converse(self, process: asyncio.subprocess.Process, host_keys: Path) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stderr is not None
        self._sink, errors = process.stdin, ErrorLines()
        reading = asyncio.create_task(errors.read(process.stderr))
        try:
            self._sink.write(wire.encode_packet(wire.Kind.INIT, wire.VERSION))
            greeting = await self._read_reply(process.stdout)
            self.extensions = greeting.expect(wire.Kind.VERSION).read_extensions()
            if self._login.is_learning:
                self.host_keys = host_keys.read_text().strip()
            # Synology's server creates files by a relative path, but does not find them to delete
            # them. Source: restic, issue 3892.
            if not posixpath.isabs(self._login.location.path):
                self._sink.write(wire.encode_packet(wire.Kind.REALPATH, 0, "."))
                self._home = (await self._read_reply(process.stdout)).read_absolute_path()
            self._is_settled.set()
            while True:
                reply = await self._read_reply(process.stdout)
                pending = self._waiting.pop(reply.number, None)
                if pending is not None and not pending.done():
                    pending.set_result(reply)
        except asyncio.IncompleteReadError:
            await reading
            reason = explain_ssh_error(self._login, errors.lines)
            self._close(reason, is_away=is_ssh_outage(errors.lines))
        finally:
            await cancel_tasks([reading])

    async def _read_reply(self, source: asyncio.StreamReader) -> wire.Reply:
        size = int.from_bytes(await source.readexactly(4))
        if size > _PACKET_BYTES_MAX:
            raise OSError("the server does not speak SFTP, or the user's shell prints text")
        self._silent_seconds = 0
        return wire.Reply(await source.readexactly(size))

    async def _watch_silence(self) -> None:
        while not self._failure:
            await asyncio.sleep(1)
            self._silent_seconds += 1
            is_waiting = self._waiting or not self._is_settled.is_set()
            if is_waiting and self._silent_seconds > _SILENCE_SECONDS_MAX:
                self._close(f"the SFTP server has not responded for {_SILENCE_SECONDS_MAX} s")
            elif not self._users and self._silent_seconds > _IDLE_SECONDS:
                self._close()


def connect(login: Login) -> contextlib.AbstractAsyncContextManager[Connection]:
    """Provide the connection to a server; it is opened if there is none."""
    if login not in _connections:
        first = _connections.get(replace(login, host_keys="", is_learning=True))
        if first is not None and login.host_keys and first.host_keys == login.host_keys:
            return first.use()
        _connections[login] = Connection(login)
    return _connections[login].use()


async def learn_host_key(login: Login) -> str:
    """Return the server's line of known_hosts. The connection then serves logins with that line.

    A scan would need a connection for each type of key, and `ufw limit` rejects the sixth in 30 s.
    """
    async with connect(replace(login, host_keys="", is_learning=True)) as server:
        if not server.host_keys:
            raise describe_failure("ssh has not recorded the host key: give it with --known-hosts")
        return server.host_keys

"""The leader's end of a connection with a node: sends an order, and answers until the result."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import TYPE_CHECKING, NamedTuple

import msgspec
from msgspec.structs import replace

from proto.channel.messages import Failed, Message, Progress
from proto.channel.sockets import Channel
from proto.errors import RuntimeFailedError, UnavailableError
from proto.objects import Node
from proto.system.waiting import cancel_tasks
from proto.text import printable
from worker.backups import messages as m
from worker.backups.activity import (
    get_idle_seconds,
    note_progress,
)

if TYPE_CHECKING:
    from manager.controllers.host import BackupLinks


PING_SECONDS = 5.0
REQUESTS_MAX = 16
"""How many requests a node may make during one order, for each of its volumes."""
TEXT_CHARACTERS_MAX = 1000
_DECODER: msgspec.json.Decoder[m.FromNode] = msgspec.json.Decoder(m.FromNode)


class Assistance(NamedTuple):
    """What the leader does for a node during a backup or a restore.

    An order for several volumes has their repositories in `serve_by_volume`, in place of `serve`.
    `fetch_log` answers `FetchLog`.
    """

    serve: Callable[[socket.socket], Awaitable[None]]
    answer: Callable[[m.Request], Awaitable[str]]
    report: Callable[[Progress], None]
    serve_by_volume: Mapping[str, Callable[[socket.socket], Awaitable[None]]] = {}
    fetch_log: Callable[[int], Awaitable[m.Answer]] | None = None


async def send_order[R: m.Result](
    links: BackupLinks, node: Node, order: m.Order, kind: type[R], help_: Assistance | None = None
) -> R:
    """Have a node carry out an order, and return the result.

    Raises:
        SwarmError: the node cannot be reached, or the order has failed.
    """
    async with links.connect(node.id) as own:
        channel = Channel(own, _DECODER, f"node {node.name}")
        await channel.send(order)
        result = await _Conversation(links, node, channel, help_).run()
    if isinstance(result, Failed):
        raise RuntimeFailedError(printable(result.message, TEXT_CHARACTERS_MAX))
    if not isinstance(result, kind):
        raise UnavailableError(f"node {node.name} has sent an invalid result")
    return result


class _Conversation:
    def __init__(
        self, links: BackupLinks, node: Node, channel: Channel[m.FromNode], help_: Assistance | None
    ) -> None:
        self._links = links
        self._node = node
        self._channel = channel
        self._help = help_
        self._tasks: list[asyncio.Task[None]] = []
        self._result: asyncio.Future[Message] = asyncio.get_running_loop().create_future()

    async def run(self) -> Message:
        self._start(self._listen())
        self._start(self._ping())
        try:
            return await self._result
        finally:
            await cancel_tasks(self._tasks)

    def _start(self, work: Coroutine[object, object, None]) -> None:
        def note_error(task: asyncio.Task[None]) -> None:
            error = None if task.cancelled() else task.exception()
            if error is not None and not self._result.done():
                self._result.set_exception(error)

        self._tasks.append(task := asyncio.create_task(work))
        task.add_done_callback(note_error)

    async def _ping(self) -> None:
        while True:
            await asyncio.sleep(PING_SECONDS)
            try:
                await self._channel.send(m.Ping(get_idle_seconds()))
            except UnavailableError:
                return  # The node may have sent its result first. If not, `_listen` fails.

    async def _listen(self) -> None:
        activity: int | None = 0
        while not self._result.done():
            message = await self._channel.receive()
            if isinstance(message, Progress):
                # A node that measures nothing may be working, so it must not reach the limit.
                if message.activity is None or message.activity != activity:
                    note_progress()
                activity = message.activity
                if self._help is not None:
                    self._help.report(replace(message, activity=None))
            elif isinstance(message, m.FetchLog) and self._help and self._help.fetch_log:
                await self._channel.send(await self._help.fetch_log(message.position))
            elif isinstance(message, m.Request):
                volumes = len(self._help.serve_by_volume) if self._help else 0
                if self._help is None or len(self._tasks) > REQUESTS_MAX * max(volumes, 1):
                    raise UnavailableError(f"node {self._node.name} has sent an invalid request")
                self._start(self._answer(self._help, message))
            elif not self._result.done():
                self._result.set_result(message)

    async def _answer(self, help_: Assistance, request: m.Request) -> None:
        if not isinstance(request, m.NeedRepository):
            await self._channel.send(m.Answer(await help_.answer(request)))
            return
        serve = help_.serve_by_volume.get(request.name) if help_.serve_by_volume else help_.serve
        if serve is None:
            raise UnavailableError(f"node {self._node.name} has sent an invalid request")
        async with self._links.connect(self._node.id) as own:
            await Channel(own, _DECODER, f"node {self._node.name}").send(m.Attach(request.token))
            await self._channel.send(m.Answer())
            await serve(own)

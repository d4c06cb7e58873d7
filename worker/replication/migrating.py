"""A node's part in moving local volumes: sends them, or receives and verifies them.

Both nodes mark their volumes with the migration's ID, so a step that is repeated, or that a former
leader asks for, touches no other volume.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from pathlib import Path

from msgspec.structs import replace

from disk.files import sync_directory
from disk.replace import replace_file
from proto.channel.messages import Progress, Text
from proto.errors import ConflictError, UnavailableError
from proto.ids import NodeID
from proto.system.paths import path_exists
from proto.system.waiting import run_together, until_first
from worker.copying.volumes import UNSCHEDULED, find_obstacle, find_volume
from worker.diskspace import check_reserve
from worker.files import filling, tree
from worker.replication import messages as m
from worker.replication.copy import run_blocking
from worker.replication.host import ReplicationHost
from worker.replication.peers import Peer, connect
from worker.replication.replica import LOOK_SECONDS
from worker.replication.trees import (
    build_pack_command,
    check_digests,
    digest_tree,
    read_output,
    unpack_tree,
)
from worker.volume.record import Volume

Report = Callable[[Progress], None]
_SENT, _RECEIVED = "sent", "received"
CONNECTING_SECONDS_MAX = 10.0
"""The host firewalls of both nodes open the port only after a few seconds."""
_PAUSE_SECONDS = 0.5


def _read_mark(volume: Volume | None, name: str) -> str:
    mark = None if volume is None else Path(volume.mountpoint).with_name(name)
    return mark.read_text() if mark is not None and path_exists(mark) else ""


def _mark_sent(volume: Volume, operation_id: str) -> None:
    """Mark a volume with an empty file, for which even a full disk has room."""
    mark = Path(volume.mountpoint).with_name(f"{_SENT}.{operation_id}")
    for former in mark.parent.glob(f"{_SENT}*"):
        former.unlink()
    mark.touch(mode=0o600)
    sync_directory(mark.parent)


def _was_sent(volume: Volume, operation_id: str) -> bool:
    return path_exists(Path(volume.mountpoint).with_name(f"{_SENT}.{operation_id}"))


class Migrations:
    """The migrations in which this node takes part."""

    def __init__(self, host: ReplicationHost) -> None:
        """Begin without any."""
        self._host = host
        self._awaited: dict[tuple[str, NodeID], asyncio.Future[tuple[Peer, asyncio.Event]]] = {}

    async def accept(self, peer: Peer, operation_id: str) -> None:
        """Hand a source's connection to `receive`, and return when that is done with it."""
        arrival = self._awaited.get((operation_id, peer.node_id))
        if arrival is None or arrival.done():
            raise ConflictError("the destination does not expect these volumes")
        arrival.set_result((peer, is_done := asyncio.Event()))
        await is_done.wait()

    async def send(self, order: m.SendVolumes, report: Report) -> None:
        """Send volumes once their tasks have ended; the leader keeps new ones away."""
        host = self._host
        volumes = [host.volumes.inspect(name) for name in order.names]
        report(Progress("stopping the tasks"))
        while self._is_any_used(volumes):  # noqa: ASYNC110 -- several tasks
            await asyncio.sleep(LOOK_SECONDS)
        async with contextlib.AsyncExitStack() as stack:
            peer = await self._connect(stack, order)
            await peer.send(m.Transfer(order.operation_id))
            for volume in volumes:
                _mark_sent(volume, order.operation_id)
                await peer.send(m.Content(volume))
                sending = self._send_content(peer, volume, report)
                await peer.keep_alive(run_together(sending, peer.receive(Text)))
        if self._is_any_used(volumes):
            raise ConflictError("a container has started with the volume meanwhile")

    async def _connect(self, stack: contextlib.AsyncExitStack, order: m.SendVolumes) -> Peer:
        host = self._host
        deadline = host.clock.monotonic() + CONNECTING_SECONDS_MAX
        while True:
            try:
                connection = connect(host.security, order.destination, order.address)
                return await stack.enter_async_context(connection)
            except UnavailableError:
                if host.clock.monotonic() > deadline:
                    raise
            await asyncio.sleep(_PAUSE_SECONDS)

    def _is_any_used(self, volumes: list[Volume]) -> bool:
        for volume in volumes:
            if obstacle := "it is replicated" if volume.replica_id else find_obstacle(volume):
                raise ConflictError(f"volume {volume.name} cannot be moved: {obstacle}")
            if filling.is_begun(Path(volume.path).parent) and not self._host.is_used(volume.name):
                raise ConflictError(f"volume {volume.name} is half filled: start its task once")
            if container := self._host.find_container(volume.name):
                raise ConflictError(f"container {container} uses {volume.name}: remove it first")
        return any(self._host.is_used(volume.name) for volume in volumes)

    async def _send_content(self, peer: Peer, volume: Volume, report: Report) -> None:
        async def count(pieces: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
            done = 0
            async for piece in pieces:
                done += len(piece)
                report(Progress(f"copying {volume.name}", done))
                yield piece

        async with contextlib.aclosing(
            read_output(build_pack_command(Path(volume.path)))
        ) as pieces:
            await peer.send_stream(count(pieces))
        report(Progress(f"verifying {volume.name}"))
        await peer.send(Text(await digest_tree(Path(volume.path))))

    async def receive(self, order: m.ReceiveVolumes, report: Report) -> None:
        """Create volumes with the source's content. One that exists has been verified."""
        await self.discard(order.operation_id, order.names, order.attempt)
        for name in order.names:
            if find_volume(self._host.volumes, name) is not None:
                raise ConflictError(f"the destination has a volume named {name}")
        key = order.operation_id, order.source
        arrival = self._awaited[key] = asyncio.get_running_loop().create_future()
        try:
            report(Progress(m.LISTENING))
            peer, _ = await asyncio.shield(arrival)
            for name in order.names:
                work = peer.keep_alive(self._receive_content(peer, name, order))
                await until_first(work, self._watch_disk())
                await peer.send(Text())
            # The source closes the connection when it has read the last answer.
            with contextlib.suppress(UnavailableError):
                await peer.receive(Text)
        finally:
            del self._awaited[key]
            if arrival.done():
                arrival.result()[1].set()

    async def _watch_disk(self) -> None:
        while True:
            check_reserve(self._host.state_dir)
            await asyncio.sleep(_PAUSE_SECONDS)

    async def _receive_content(self, peer: Peer, name: str, order: m.ReceiveVolumes) -> None:
        volumes, sent = self._host.volumes, (await peer.receive(m.Content)).volume
        staging = volumes.create_staging()
        try:
            async with contextlib.aclosing(peer.receive_stream()) as pieces:
                digest = await unpack_tree(staging, pieces)
            check_digests((await peer.receive(Text)).text, digest)
            replace_file(staging / _RECEIVED, f"{order.operation_id} {order.attempt}".encode())
            filling.mark_seeded(staging)  # A task may have emptied it.
            # The source chooses no more than the labels and the time of creation.
            volume = replace(Volume(name=name), labels=sent.labels, created_at=sent.created_at)
            volumes.install(replace(volume, collection=order.collections[name]), staging)
        finally:
            await run_blocking(tree.remove, staging)

    async def discard(self, operation_id: str, names: tuple[str, ...], before: float) -> None:
        """Remove what the attempts of a migration before a certain one have received."""
        volumes = self._host.volumes
        for name in names:
            marked, _, attempt = _read_mark(find_volume(volumes, name), _RECEIVED).partition(" ")
            if marked == operation_id and int(attempt) < before:
                if self._host.is_used(name):
                    raise ConflictError(f"a container uses the unfinished copy of volume {name}")
                await run_blocking(volumes.delete, volumes.set_aside(name))

    def retire(self, order: m.RetireVolumes) -> None:
        """Rename the volumes that were sent, so that nothing starts on their old data."""
        for name in order.names:
            volume = find_volume(self._host.volumes, name)
            if volume is not None and _was_sent(volume, order.operation_id):
                self._host.volumes.rename(volume, name + order.suffix, UNSCHEDULED)

    def rename(self, order: m.RenameVolume) -> None:
        """Put a copy into the place of a volume that is gone, or an older volume out of the way."""
        volumes = self._host.volumes
        volume = find_volume(volumes, order.name) or find_volume(volumes, order.new_name)
        if volume is None or volume.created_at != order.created_at or volume.replica_id:
            raise ConflictError(f"volume {order.name} has changed meanwhile: try again")
        if volume.name == order.new_name:
            return
        if self._host.is_used(volume.name):
            raise ConflictError(f"a container uses volume {volume.name}: remove that first")
        labels = {} if volume.labels == UNSCHEDULED else volume.labels
        is_set_aside = order.new_name.startswith(order.name)
        volumes.rename(volume, order.new_name, UNSCHEDULED if is_set_aside else labels)

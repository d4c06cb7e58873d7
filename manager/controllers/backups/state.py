"""Backs up the cluster's state and images as one stream; see `controllers/images/backup.py`.

The state also gets a file of its own, since restic may put it into one pack with an image.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Callable

from msgspec.structs import replace

from manager.backups.targets.requestfilter import Access
from manager.controllers.backups.layout import STATES
from manager.controllers.backups.repository import Repository
from manager.controllers.context import Context
from manager.controllers.images.backup import frame_state
from manager.store.backup_file import Backup, seal_backup
from proto.channel.messages import Progress
from proto.errors import SwarmError
from proto.world import get_world
from worker.backups.messages import Snapshot


class _ImagesError(Exception):
    """The images cannot be read; the text says why."""


async def save_state(
    context: Context, repository: Repository, report: Callable[[Progress], None]
) -> Snapshot:
    """Store the state with the images, or with a flaw and without them if they cannot be read."""
    view, services = await context.manager.store.newest(), context.services
    backup = Backup(context.clock.wall(), view, services.backup_links().credentials())
    state = await seal_backup(backup, repository.keys.key, get_world().secure_rng)
    total = len(state) + sum({b.digest: b.size for i in view.images for b in i.blobs}.values())

    async def read_with_images() -> AsyncGenerator[bytes]:
        try:
            async with (
                services.cluster_images().backup(view, state, None) as pieces,
                contextlib.aclosing(pieces),
            ):
                async for piece in pieces:
                    yield piece
        except SwarmError as error:
            raise _ImagesError(error.message) from error

    async def read_alone() -> AsyncGenerator[bytes]:
        yield frame_state(state)

    async def save(pieces: AsyncGenerator[bytes]) -> Snapshot:
        async def feed(sink: asyncio.StreamWriter) -> None:
            async with contextlib.aclosing(pieces):
                async for piece in pieces:
                    sink.write(piece)
                    await sink.drain()

        step = "reading the state and the images"
        snapshot = await repository.open_restic(Access.APPEND).save_stream(
            feed, lambda done, _total: report(Progress(step, min(done, total), total))
        )
        snapshot_id = await repository.find_snapshot(snapshot.id)
        await repository.storage.write_file(f"{STATES}/{snapshot_id}", state)
        return replace(snapshot, taken_at=backup.taken_at)

    try:
        return await save(read_with_images() if len(view.images) else read_alone())
    except _ImagesError as error:
        await repository.begin_writing()  # The first restic was killed.
        return replace(await save(read_alone()), flaw=f"it lacks the images: {error}")

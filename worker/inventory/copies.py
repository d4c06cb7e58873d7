"""Describes the working copies of this node, and removes those that nobody needs any more."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import partial

import structlog

from disk import jobthread
from proto.channel.messages import Failed
from proto.errors import NotFoundError, SwarmError, reason_of
from proto.volumes.copies import COPY_LABEL
from worker.inventory.messages import CopyDescription
from worker.runtime.project import copies
from worker.task.summary import ContainerSummary
from worker.volume.record import Volume
from worker.volume.store import VolumeStore

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_YOUNG_SECONDS = 300.0
"""For how long a new copy may still wait for its first container."""


def describe_copy(volumes: VolumeStore, name: str) -> CopyDescription | Failed:
    """Answer the leader's question about a copy. This blocks."""
    try:
        volume = volumes.inspect(name)
        if not _is_copy(volume):
            raise NotFoundError("working copy", name)
        return CopyDescription(copies.describe_copy(volume.path))
    except (SwarmError, OSError) as error:
        return Failed(reason_of(error))


def _is_copy(volume: Volume) -> bool:
    return COPY_LABEL in volume.labels and not volume.reaches_host


async def remove_unused(
    volumes: VolumeStore,
    names: Iterable[str],
    list_containers: Callable[[], Iterable[ContainerSummary]],
    now: float,
) -> None:
    """Remove the copies without data among volumes that no service uses; a task can refill them."""

    def list_mounted() -> Collection[str]:
        alive = (row for row in list_containers() if row.state != "exited" or not row.task_id)
        return {mount.source for container in alive for mount in container.mounts}

    for name in names:
        try:
            if name in list_mounted():
                continue
            is_spare = await jobthread.begin(partial(_is_spare, volumes, name, now))
            if is_spare and name not in list_mounted():
                await jobthread.begin(partial(volumes.delete, volumes.set_aside(name)))
        except (SwarmError, OSError) as error:
            log.info("copy_not_removed", volume=name, reason=reason_of(error))


def _is_spare(volumes: VolumeStore, name: str, now: float) -> bool:
    volume = volumes.inspect(name)
    is_old = now - volume.created_at > _YOUNG_SECONDS
    is_local = _is_copy(volume) and not volume.replica_id
    return is_local and is_old and not copies.holds_data(volume.path, is_exact=True)

"""Answers the leader's questions about this node's volumes, and says when it should ask again."""

from __future__ import annotations

import hashlib
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

import msgspec
import structlog

from disk import jobthread
from proto.channel.messages import Failed
from proto.channel.sockets import Channel
from proto.errors import UnavailableError, reason_of
from proto.ids import TaskID
from proto.volumes.volumereports import NODE_VOLUMES_MAX, VolumeReport
from worker.inventory.messages import ReportVolumes, VolumeList
from worker.inventory.probing import MountedAt, probe_volume
from worker.task.summary import ContainerSummary
from worker.volume.store import VolumeStore

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_PART_VOLUMES = 200
_GENERATED_NAME_CHARACTERS = 64
_DECODER = msgspec.json.Decoder(ReportVolumes)


class VolumeInventory:
    """The volumes of this node. Nothing is kept between two questions."""

    def __init__(
        self, volumes: VolumeStore, list_containers: Callable[[], Iterable[ContainerSummary]]
    ) -> None:
        """`list_containers` raises `UnavailableError` while some are not known yet."""
        self._volumes = volumes
        self._list_containers = list_containers

    async def compute_digest(self) -> str:
        """Return a text that changes when the cluster has something to learn; "" without volumes.

        Writes to a volume that has data do not change it.
        """
        return await jobthread.begin(partial(self._hash_volumes, self._list_mounts()))

    def _hash_volumes(self, mounts: Mapping[str, MountedAt]) -> str:
        digest, is_empty = hashlib.sha256(), True
        for name in self._list_names()[:NODE_VOLUMES_MAX]:
            for report in self._probe([name], mounts, is_thorough=False):
                lasting = msgspec.structs.replace(report, changed_at=0.0)
                digest.update(msgspec.json.encode((lasting, report.target and mounts[name].is_up)))
                is_empty = False
        return "" if is_empty else digest.hexdigest()[:16]

    async def serve(self, own: socket.socket) -> None:
        """Answer the question on a socket."""
        channel = Channel(own, _DECODER, "the leader")
        try:
            question = await channel.receive()
            try:
                await self._answer(channel, question.names)
            except (UnavailableError, OSError) as error:
                await channel.send(Failed(reason_of(error)))
        except UnavailableError as error:
            log.info("volumes_not_reported", error=error.message)

    async def _answer(self, channel: Channel[ReportVolumes], asked: Sequence[str] | None) -> None:
        mounts = self._list_mounts()
        if asked is None:
            names = await jobthread.begin(self._list_names)
        else:
            names = list(dict.fromkeys((*asked, *mounts)))
        probe = partial(self._probe, mounts=mounts, is_thorough=asked is not None)
        for start in range(0, min(len(names), NODE_VOLUMES_MAX), _PART_VOLUMES):
            if part := await jobthread.begin(partial(probe, names[start : start + _PART_VOLUMES])):
                await channel.send(VolumeList(part))
        await channel.send(VolumeList(is_whole=len(names) <= NODE_VOLUMES_MAX))

    def _list_names(self) -> list[str]:
        """Return the names that people have chosen first, in case there are too many."""
        return sorted(self._volumes.list_names(), key=_may_be_generated)

    def _list_mounts(self) -> dict[str, MountedAt]:
        """Return the mounts of volumes that may be anonymous."""
        return {
            mount.source: MountedAt(mount.target, TaskID(container.task_id), container.is_up)
            for container in self._list_containers()
            for mount in container.mounts
            if mount.type == "volume" and _may_be_generated(mount.source)
        }

    def _probe(
        self, names: Iterable[str], mounts: Mapping[str, MountedAt], *, is_thorough: bool
    ) -> tuple[VolumeReport, ...]:
        found = (
            probe_volume(self._volumes, name, mounts.get(name), is_thorough=is_thorough)
            for name in names
        )
        return tuple(report for report in found if report is not None)


def _may_be_generated(name: str) -> bool:
    return len(name) == _GENERATED_NAME_CHARACTERS

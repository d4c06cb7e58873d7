"""Removes the images that nothing needs, and under disk pressure the build cache.

In a cluster, an image is removed only after a manager with a quorum has said that nothing names it.
So a node that is cut off or locked removes none.
"""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import structlog

from node.space import judgement
from node.space.images import Unused, find_unused, remove_unused
from node.space.judgement import DiskSample
from proto.clock import Clock
from proto.errors import SwarmError, UnavailableError, reason_of
from proto.images.imagestore import CANDIDATES_MAX, RemovalCandidate
from proto.objects import ExpiredName
from proto.system.paths import path_exists
from worker.build.supervisor import BuildSupervisor
from worker.images.state import BUILD, StoreState
from worker.images.store import ImageStore

if TYPE_CHECKING:
    from engine.build.link import Operation
    from manager.controllers.host import NodeParts

# ruff: noqa: PLC0415 -- A node with nothing to remove loads none of that code.

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

UNUSED_SECONDS_MIN = 15.0
"""How long an image must have been a candidate: its builder may be about to run it by its ID."""
ASK_AGAIN_SECONDS, ASK_AGAIN_UNDER_PRESSURE_SECONDS = 300.0, 15.0
"""When the managers are asked about the same images again."""
ASK_SECONDS_MAX = 10.0


def sample_disk(path: Path) -> DiskSample:
    """Read the free space of a path's file system."""
    found = os.statvfs(path)
    return DiskSample(
        found.f_blocks * found.f_frsize,
        found.f_bavail * found.f_frsize,
        found.f_files,
        found.f_ffree,
    )


class DiskCleaner:
    """Frees disk space. Errors are logged, and the next call tries again."""

    def __init__(
        self,
        parts: NodeParts,
        *,
        identity_file: Path,
        images: ImageStore,
        builds: BuildSupervisor,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        """Keep the parts; `identity_file` exists while the node is in a cluster."""
        self._identity_file = identity_file
        self._parts = parts
        self._images = images
        self._builds = builds
        self._clock = clock
        self._rng = rng
        self._unused_since: dict[Unused, float] = {}
        self._asked: tuple[object, float] = (None, 0.0)
        self._trimmed_at_use = -1
        self._removing = asyncio.Lock()

    async def remove_images(self) -> None:
        """Remove the images that have been unused for long enough."""
        async with self._removing:
            try:
                await self._remove_images()
            except (UnavailableError, TimeoutError) as error:
                log.info("unused_images_kept", reason=reason_of(error))
            except SwarmError as error:
                log.warning("unused_images_not_removed", error=error.message)

    async def free_caches(self) -> bool:
        """Remove what is due now, and tell whether further images will be due in a moment."""
        await self.remove_images()
        await self.trim_build_cache()
        recent = self._clock.monotonic() - UNUSED_SECONDS_MIN
        return any(since > recent for since in self._unused_since.values())

    async def _remove_images(self) -> None:
        content, in_use = self._images.content, self._parts.resources.images_in_use
        if not any(record.provenance for _, record in content.whole.records()):
            return
        await self._parts.resources.free_logs()
        is_pressed = judgement.is_under_pressure(sample_disk(content.disk.root))
        now, since = self._clock.monotonic(), self._unused_since
        found = find_unused(content.whole, in_use(), is_under_pressure=is_pressed)
        self._unused_since = since = {image: since.get(image, now) for image in found}
        due = [image for image in found if now - since[image] >= UNUSED_SECONDS_MIN]
        pause = ASK_AGAIN_UNDER_PRESSURE_SECONDS if is_pressed else ASK_AGAIN_SECONDS
        question = (due, self._count_expired())
        if question == self._asked[0] and now - self._asked[1] < pause:
            return
        self._asked = (question, now)
        removed: list[Unused] = []

        def change(whole: StoreState) -> StoreState:
            whole, gone = remove_unused(whole, unneeded, in_use())
            removed.extend(gone)
            return whole

        for start in range(0, len(due), CANDIDATES_MAX):
            if unneeded := await self._find_unneeded(due[start : start + CANDIDATES_MAX]):
                await content.commit_whole(change)
        for image in removed:
            log.info("unused_image_removed", image_id=image.candidate.image_id, origin=image.origin)

    def _count_expired(self) -> int:
        """A manager sees that names of the store have expired, and need not wait to ask again."""
        manager = self._parts.managing.manager
        return 0 if manager is None else len(manager.store.view().table(ExpiredName))

    async def _find_unneeded(self, images: Sequence[Unused]) -> list[Unused]:
        life, manager = self._parts.life, self._parts.managing.manager
        if life.identity is None and not life.error and not path_exists(self._identity_file):
            # What came from a cluster may be needed when the node joins again, or is restored.
            return [
                image
                for image in images
                if image.origin == BUILD and not (image.candidate.tags or image.candidate.published)
            ]
        candidates = [image.candidate for image in images]
        async with asyncio.timeout(ASK_SECONDS_MAX):
            if manager is not None:
                positions = await manager.control.images.find_unneeded(candidates)
            else:
                positions = await self._ask_managers(candidates)
        wanted = set(positions)
        return [image for position, image in enumerate(images) if position in wanted]

    async def _ask_managers(self, candidates: Sequence[RemovalCandidate]) -> list[int]:
        from manager.controllers.images.peers import Peers
        from worker.images.blobs.transfer import read_all, request

        body, reason = msgspec.json.encode(candidates), "this node knows no manager"
        for peer in Peers(self._parts, self._rng).managers():
            try:
                answer = await request(peer, "POST", "/unneeded", read_all, body)
                return msgspec.json.decode(answer, type=list[int])
            except (SwarmError, msgspec.DecodeError) as error:
                reason = f"{peer.name}: {reason_of(error)}"
        raise UnavailableError(reason)

    async def trim_build_cache(self) -> None:
        """Under pressure, remove as much of the cache as is needed, once after each build."""
        builds = self._builds
        if builds.uses == self._trimmed_at_use or builds.is_in_use or not builds.has_cache:
            return
        await self._parts.resources.free_logs()
        disk = sample_disk(Path(builds.settings.state_dir))
        if not judgement.is_under_pressure(disk):
            return
        try:
            size = sum(await self._ask_builder("usage"))
            kept = 0 if judgement.lacks_inodes(disk) else size - judgement.missing_bytes(disk)
            if removed := size and await self._ask_builder("prune", max(0, kept)):
                log.info("build_cache_trimmed", entries=len(removed), size_bytes=sum(removed))
        except SwarmError as error:
            log.warning("build_cache_not_trimmed", error=error.message)
        self._trimmed_at_use = builds.uses

    async def _ask_builder(self, operation: Operation, keep_bytes: int = 0) -> list[int]:
        """List or prune the cache of all collections; return the sizes of those entries."""
        from engine.build.handover import open_local_builder
        from engine.build.link import Head

        query = {"all": ["1"], "keep-storage": [str(keep_bytes)]}
        async with open_local_builder(self._builds) as builder:
            outcome = await builder.run(Head(operation=operation, is_restricted=False, query=query))
        outcome.check()
        return [record["Size"] for record in outcome.records]

"""Remembers the images that came from the cluster's store, and removes those that nothing uses.

Each has a file, named by the digest of its manifest. Only the name with that digest is removed, so
an image that a user has tagged stays. An image without a `Provenance` is a user's, and stays even
without a tag.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path

import structlog

from proto.errors import ConflictError, NotFoundError
from proto.images.references import hex_of
from worker.diskspace import spare_bytes
from worker.images.removal import Uses
from worker.images.state import StoreState
from worker.images.store import ImageStore

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

UNUSED_SECONDS_MAX = 3600.0
"""How long a node keeps an image of the store that no container uses."""

UNUSED_MAX = 5
"""How many such images it keeps, while its disk has room."""

UNUSED_SECONDS_MIN = 30.0
"""An image is kept at least this long: a task or a build may be about to use it."""


def expired(unused_since: Mapping[str, float], now: float, *, is_disk_low: bool) -> list[str]:
    """Return the unused images to remove, given since when each is unused. Pure."""
    newest_first = sorted(unused_since, key=lambda digest: (-unused_since[digest], digest))
    kept = 0 if is_disk_low else UNUSED_MAX
    return [
        digest
        for rank, digest in enumerate(newest_first)
        if now - unused_since[digest] >= (UNUSED_SECONDS_MAX if rank < kept else UNUSED_SECONDS_MIN)
    ]


def _keeps_users_image(state: StoreState, name: str) -> bool:
    """Tell whether a name belongs to a user's image that has no tag to keep it."""
    image_id = state.digests.get(name)
    if image_id is None or image_id in state.tags.values():
        return False
    return state.images[image_id].provenance is None


class FetchedImages:
    """The images that this node has from the cluster's store."""

    def __init__(self, directory: Path, images: ImageStore, in_use: Callable[[], Uses]) -> None:
        """Keep the records in `directory`; `in_use` returns the images that containers use."""
        self._directory = directory
        self._images = images
        self._in_use = in_use
        self._unused_since: dict[str, float] = {}

    async def add(self, digest: str, now: float) -> None:
        """Record an image that is needed now. Call this before it is installed, and afterwards."""

        def write(_: object) -> None:
            self._directory.mkdir(mode=0o700, exist_ok=True)
            if not (record := self._directory / hex_of(digest)).exists():
                record.write_bytes(b"1")  # An empty record is of a format that is converted.

        self._unused_since[digest] = now
        await self._images.content.in_thread(write)

    async def collect(self, now: float) -> None:
        """Remove the images that have been unused for too long; `now` is in monotonic seconds."""
        if not self._directory.exists():
            return
        content = self._images.content
        files = await content.in_thread(lambda _: list(self._directory.iterdir()))
        names: dict[str, list[str]] = {f"sha256:{file.name}": [] for file in files}
        in_use, used = self._in_use(), set()
        for name, image_id in content.state.digests.items():
            digest = name.partition("@")[2]
            if digest in names:
                names[digest].append(name)
                used.update([digest] if image_id in in_use else [])
        self._unused_since = {
            digest: self._unused_since.get(digest, now) for digest in names if digest not in used
        }
        is_disk_low = spare_bytes(self._directory) < 0
        for digest in expired(self._unused_since, now, is_disk_low=is_disk_low):
            await self._remove(digest, names[digest])

    async def _remove(self, digest: str, names: list[str]) -> None:
        record, content = self._directory / hex_of(digest), self._images.content
        for name in names:
            if _keeps_users_image(content.state, name):
                continue
            try:
                await self._images.remove(name, in_use=self._in_use())
            except (ConflictError, NotFoundError) as error:
                log.debug("fetched_image_kept", image=name, reason=error.message)
                return  # A container or a user was faster; the next round looks again.
            log.info("fetched_image_removed", image=name)
        await content.in_thread(lambda _: record.unlink(missing_ok=True))

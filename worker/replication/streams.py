"""Creates a snapshot from a stream of `btrfs send`."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncGenerator, AsyncIterator
from pathlib import Path

from worker.replication.btrfs.holes import HoleFilter, can_punch
from worker.replication.trees import feed_input, read_output


class Receiver:
    """Runs `btrfs receive` for one copy."""

    def __init__(self, root: Path) -> None:
        """Use the file system that is mounted at `root`."""
        # The chroot keeps a stream from naming files outside of this volume.
        self._command = ("btrfs", "--quiet", "receive", "--chroot", str(root))
        self._can_punch: bool | None = None

    async def receive(self, pieces: AsyncIterator[bytes]) -> None:
        """Create the snapshot that a stream describes, with holes in place of zeros."""
        if self._can_punch is None:
            version = b"".join([piece async for piece in read_output(("btrfs", "--version"))])
            self._can_punch = can_punch(version.decode(errors="replace"))
        async with contextlib.aclosing(_punch_holes(pieces)) as rewritten:
            await feed_input(self._command, rewritten if self._can_punch else pieces)


async def _punch_holes(pieces: AsyncIterator[bytes]) -> AsyncGenerator[bytes]:
    holes = HoleFilter()
    async for piece in pieces:
        if output := holes.feed(piece):
            yield output
    if rest := holes.finish():
        yield rest

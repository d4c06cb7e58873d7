"""What each kind of target provides. Paths are relative to the target.

A missing file is a result. Any other failure raises `ProviderError`, and one that may pass by
itself `TargetAwayError`. Listings leave out what `layout.is_foreign` names.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import NamedTuple, Protocol

from proto.errors import ProviderError, TargetAwayError
from proto.text import printable

_ERROR_CHARACTERS = 600


class Chunk(NamedTuple):
    """A range of a file. It is shorter than requested only at the file's end."""

    data: bytes
    file_bytes: int


class Backend(Protocol):
    """The files of a target; `chunk_bytes` is how much to read at once."""

    chunk_bytes: int

    async def list_sizes(self, path: str, *, is_recursive: bool = False) -> dict[str, int]:
        """Return a directory's files and, unless recursive, its subdirectories with a slash."""

    async def read(self, path: str, offset: int, length: int) -> Chunk | None:
        """Return a range of a file; None if the file is missing."""

    async def write(self, path: str, size: int, pieces: AsyncIterator[bytes]) -> None:
        """Store a file atomically and durably. If `pieces` raises an error, nothing changes."""

    async def delete(self, path: str, *, is_synced: bool = True) -> None:
        """Delete a file if it exists. Unless that is synced, a power cut may bring it back."""

    async def create_directory(self, path: str) -> None:
        """Create a directory with its parents."""

    async def delete_directory(self, path: str) -> None:
        """Delete a directory with all that is in it."""

    async def delete_leftovers(self) -> None:
        """Delete the interrupted uploads that listings have come across."""

    async def can_sync(self) -> bool:
        """Tell whether the target can confirm that a file is on its disk."""


def describe_failure(reason: str, *, is_away: bool = False) -> ProviderError:
    """Return the error for a failure of the target."""
    kind = TargetAwayError if is_away else ProviderError
    return kind(f"the backup target has failed: {printable(reason, _ERROR_CHARACTERS)}")


async def read_chunks(
    backend: Backend, path: str, offset: int = 0, end: int = 1 << 62
) -> AsyncIterator[Chunk]:
    """Yield a range of a file: at least one chunk, unless the file is missing."""
    start = offset
    while offset < end:
        chunk = await backend.read(path, offset, min(backend.chunk_bytes, end - offset))
        if offset > start and (chunk is None or not chunk.data):
            raise describe_failure(f"{path} has changed while it was read")
        if chunk is None:
            return
        yield chunk
        if not chunk.data:
            return
        offset, end = offset + len(chunk.data), min(end, chunk.file_bytes)

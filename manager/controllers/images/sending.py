"""Reads a blob for another node, in whichever form this node has it."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncGenerator, Iterator
from contextlib import AbstractContextManager
from pathlib import Path

from proto.objects import ImageBlob
from proto.system.paths import path_exists
from worker.images.blobs.directory import BlobDirectory
from worker.images.blobs.encoding import compress_piece
from worker.images.content import Content
from worker.images.work import Reader

_PIECE_BYTES = 512 * 1024


def find_pieces(
    directory: BlobDirectory, content: Content, digest: str, *, as_gzip: bool
) -> tuple[int, AsyncGenerator[bytes]] | None:
    """Return a blob's plain size and its pieces; None if this node does not have it."""
    blob = ImageBlob(digest=digest, size=directory.sizes.get(digest, 0))
    compressed = directory.compressed_path(blob)
    if digest in directory.compressed and path_exists(compressed):
        directory.touch(digest)
        source = _reading_as_is(compressed) if as_gzip else directory.reading(blob)
        return blob.size, _read_pieces(content, digest, source, compresses=False)
    with contextlib.suppress(FileNotFoundError):
        blob = ImageBlob(digest=digest, size=directory.path(digest).stat().st_size)
        directory.touch(digest)
        return blob.size, _read_pieces(content, digest, directory.reading(blob), compresses=as_gzip)
    size = content.size_of_blob(digest)
    if size is None:
        return None
    return size, _read_pieces(content, digest, content.reading(digest), compresses=as_gzip)


@contextlib.contextmanager
def _reading_as_is(path: Path) -> Iterator[Reader]:
    with path.open("rb") as file:
        yield file


async def _read_pieces(
    content: Content, digest: str, source: AbstractContextManager[Reader], *, compresses: bool
) -> AsyncGenerator[bytes]:
    def read_piece(_stop: object) -> bytes:
        piece = reader.read(_PIECE_BYTES)
        return compress_piece(piece) if piece and compresses else piece

    async with content.pinned([digest]):
        with contextlib.ExitStack() as stack:
            reader = await content.in_thread(lambda _: stack.enter_context(source))
            while piece := await content.in_thread(read_piece):
                yield piece

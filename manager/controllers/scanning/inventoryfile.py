"""The file with an image's inventory: two zlib streams of MessagePack, one after the other.

The first has the packages of each platform, and is all that a report reads. The second has the
inventory of each layer, for the scans of other images.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec

from manager.scanning.inventory import ImageInventory, LayerInventory
from proto.errors import CorruptError

_PIECE_BYTES = 16 * 1024


def write(
    path: Path, images: Sequence[ImageInventory], layers: Mapping[str, LayerInventory]
) -> None:
    """Create the file."""
    with path.open("wb") as file:
        for part in (images, layers):
            file.write(zlib.compress(msgspec.msgpack.encode(part)))


def _read[T](path: str, position: int, kind: type[T]) -> T:
    pending, pieces = b"", []
    try:
        with Path(path).open("rb") as file:
            for _ in range(position + 1):
                stream = zlib.decompressobj()
                pieces = [stream.decompress(pending)]
                while not stream.eof and (data := file.read(_PIECE_BYTES)):
                    pieces.append(stream.decompress(data))
                pending = stream.unused_data
        return msgspec.msgpack.decode(b"".join(pieces), type=kind)
    except (zlib.error, msgspec.DecodeError) as error:
        raise CorruptError(path, 0, str(error)) from error


def read_images(path: str) -> list[ImageInventory]:
    """Return the inventory of each platform."""
    return _read(path, 0, list[ImageInventory])


def read_layers(path: str) -> dict[str, LayerInventory]:
    """Return the inventory of each layer, by digest."""
    return _read(path, 1, dict[str, LayerInventory])

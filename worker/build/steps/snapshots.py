"""File systems as stacks of layers, each of an image or of the cache."""

from __future__ import annotations

from pathlib import Path

import msgspec

from proto.errors import CorruptError, InvalidError
from worker.build import imageconfig, messages
from worker.build.cache import keys
from worker.build.cache.entries import Entry
from worker.build.steps.session import Session
from worker.images.layers.unpack import unpack_blob

LAYERS_MAX = 200
"""The layers with files in a stage. Their paths have to fit into the options of one mount."""


class ImageLayer(msgspec.Struct, frozen=True):
    """A leased layer of the image store, with its time in an image's history."""

    diff_id: str
    directory: str
    created: str


class Snapshot(msgspec.Struct, frozen=True):
    """A file system. Snapshots with equal IDs have the same files.

    `steps` has the ID of the snapshot after each of the last layers, which are those of the cache.
    """

    id: str = ""
    layers: tuple[ImageLayer | Entry, ...] = ()
    steps: tuple[str, ...] = ()

    def with_layer(self, entry: Entry) -> Snapshot:
        """Return the file system after a step.

        Raises:
            InvalidError: it has too many layers.
        """
        layers = (*self.layers, entry)
        if len(_distinct(layers)) > LAYERS_MAX:
            raise InvalidError(
                f"max depth exceeded: an image may have {LAYERS_MAX} layers with files; combine "
                "some RUN or COPY instructions"
            )
        new_id = keys.digest(self.id, entry.id)
        return Snapshot(new_id, layers, (*self.steps, new_id))


def snapshot_of(image: messages.BaseImage, count: int | None = None) -> Snapshot:
    """Return the file system of an image, or of its first layers."""
    times = [e.created or "" for e in imageconfig.history_of(image.config) if not e.empty_layer]
    layers = tuple(map(ImageLayer, image.diff_ids, image.directories, times, strict=False))[:count]
    return Snapshot(keys.digest(image.diff_ids[:count]) if layers else "", layers)


def _distinct(layers: tuple[ImageLayer | Entry, ...]) -> list[ImageLayer | Entry]:
    """Return the layers with files. Of one that occurs twice only the upper place counts."""
    found = {
        layer.id if isinstance(layer, Entry) else layer.diff_id: layer
        for layer in reversed(layers)
        if not (isinstance(layer, Entry) and layer.is_empty)
    }
    return list(reversed(found.values()))


async def directories_of(session: Session, snapshot: Snapshot) -> list[str]:
    """Return the lower directories for a mount. They stay until the build has ended."""
    found = [
        await directory_of(session, layer) if isinstance(layer, Entry) else layer.directory
        for layer in _distinct(snapshot.layers)
    ]
    return list(reversed(dict.fromkeys(reversed(found))))


async def directory_of(session: Session, entry: Entry) -> str:
    """Return the files of a held layer: the cache's, the image store's, or unpacked again."""
    return await session.once(("directory", entry.id), lambda: _locate(session, entry))


async def _locate(session: Session, entry: Entry) -> str:
    cache = session.cache
    async with cache.lock(entry.id):
        if not entry.has_directory:
            assert entry.packed is not None
            diff_id = entry.packed.diff_id
            if found := await lease(session, diff_id):
                return found
            async with session.temporary() as scratch:
                root = await unpacked(session, entry, cache.blob_of(entry), diff_id, scratch)
                root.rename(cache.root_of(entry))
            entry.has_directory = True
        return str(cache.root_of(entry))


async def lease(session: Session, diff_id: str) -> str | None:
    """Lease a layer of the image store; return its directory, or None if it is not there."""
    call = messages.LeaseLayers(build=session.number, diff_ids=(diff_id,))
    found: dict[str, str] = await session.host.call(call, dict[str, str])
    return found.get(diff_id)


async def unpacked(session: Session, entry: Entry, blob: Path, diff_id: str, scratch: Path) -> Path:
    """Unpack an archive of a layer into a new directory in `scratch`.

    Raises:
        CorruptError: the archive is damaged. The next build runs the step again.
    """
    root = scratch / "root"
    root.mkdir()
    work = session.in_thread(lambda stop: unpack_blob(blob, root, "a cached layer", stop))
    try:
        found = (await session.disk.guard(work, needed_bytes=blob.stat().st_size)).diff_id
    except InvalidError as error:
        found = error.message
    if found != diff_id:
        session.cache.retire(entry.key)
        raise CorruptError(
            str(blob),
            0,
            f"expected {diff_id}, found {found}; it has left the cache, so build again",
        )
    return root

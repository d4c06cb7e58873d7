"""The content of the image store: metadata, blobs and unpacked layers. All changes are made here.

All changes go through `commit`, one at a time, and are on the disk before callers see them. There
is one exception: if the disk is full, a removal deletes the files first, and the metadata is
written when there is room. After a crash between the two, the next start removes images whose files
are missing.

An operation *pins* the layers and blobs that it will need, so that a removal meanwhile keeps them
until the last pin is released. It *locks* each layer while it creates it, so that two operations do
not create the same layer twice.

A `Content` acts for one collection: `state` and `commit` have only its part of the metadata.
"""

from __future__ import annotations

import asyncio
import copy
import threading
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import AbstractContextManager, AsyncExitStack, asynccontextmanager, closing
from pathlib import Path
from weakref import WeakValueDictionary

import msgspec
import structlog

from proto.access.imageaccess import FULL_ACCESS, ImageAccess
from proto.errors import (
    CorruptError,
    InvalidError,
    NotFoundError,
    ResourceExhaustedError,
    SwarmError,
    reason_of,
)
from proto.ids import ImageID
from proto.images.references import Reference, hex_of, parse_reference
from worker.images import holdings
from worker.images import state as states
from worker.images.api import Image, ProgressMessage
from worker.images.disk import StoreDirectory
from worker.images.formats.config import Parsed, parse_config
from worker.images.layers.compression import is_gzip
from worker.images.layers.tarsplit import ChunkReader, join_split, write_split
from worker.images.layers.unpack import Unpacked, check_blob, unpack_blob
from worker.images.state import Garbage, ImageRecord, LayerRecord, StoreState
from worker.images.work import CHUNK_BYTES, Reader, Watched, in_thread, sentence_of, to_the_end

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

ProgressSink = Callable[[ProgressMessage], None]
_REPORT_STEPS = 50
_REPORT_BYTES_MIN = 512 * 1024


class _Shared(msgspec.Struct):
    """What changes in a store, for all collections.

    Attributes:
        loose: blobs that may not belong to an image: they were stored for one that is being added,
            or were pinned when their image was removed.
        spared: layers and blobs that the last change has kept only because they were pinned.
    """

    state: StoreState
    fault: str
    loose: set[str] = set()
    spared: set[str] = set()


class Content:
    """The content of one store.

    Attributes:
        access: the rights with which it is used.
        origin: that of the images that it adds; "" for a user's (see `state.Provenance`).
        pending_manifests: the manifests of pulls that have not succeeded yet, by digest.
    """

    def __init__(
        self,
        disk: StoreDirectory,
        state: StoreState,
        parsed: dict[ImageID, Parsed],
        *,
        fault: str = "",
    ) -> None:
        """Take over the state that `recovered` has read."""
        self.access = FULL_ACCESS
        self.origin = ""
        self.disk = disk
        self.parsed = parsed
        self.pending_manifests: dict[str, bytes] = {}
        self._shared = _Shared(state, fault)
        self._mutex = asyncio.Lock()
        self._pins: Counter[str] = Counter()
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    def within(self, access: ImageAccess) -> Content:
        """Return the same content for an operation with these rights."""
        other = copy.copy(self)
        other.access = access
        if not access.reaches_all:
            other.pending_manifests = {}
        return other

    @property
    def state(self) -> StoreState:
        """The images and names of the collection, and all layers."""
        return holdings.part(self._shared.state, self.access.collection)

    @property
    def whole(self) -> StoreState:
        """The metadata of all collections."""
        return self._shared.state

    @property
    def fault(self) -> str:
        """The reason why the newest metadata is not on the disk yet; "" if it is."""
        return self._shared.fault

    def proven(self, served: str = "") -> holdings.Proven | None:
        """Return the content that may be taken without its data; None means all."""
        if self.access.reaches_all:
            return None
        return holdings.proven(self.whole, self.access, served)

    async def in_thread[T](self, function: Callable[[threading.Event], T]) -> T:
        """Run a blocking function in a thread; errors of the disk name the store's directory."""
        return await in_thread(function, self.disk.root)

    @asynccontextmanager
    async def scratch(self) -> AsyncIterator[Path]:
        """Provide a private directory, which is deleted at the end in any case."""
        try:
            path = self.disk.new_scratch()
        except OSError as error:
            raise sentence_of(error, self.disk.root) from error
        try:
            yield path
        finally:
            await self.in_thread(lambda _: self.disk.clear([path]))

    @asynccontextmanager
    async def pinned(self, digests: Iterable[str]) -> AsyncIterator[None]:
        """Keep layers and blobs, existing or future ones, from being removed as unused.

        This first waits for a change that is under way, as it may still remove them. So inside of
        the block, the state says reliably which of them exist.
        """
        keys = list(digests)
        self._pins.update(keys)
        try:
            async with self._mutex:
                pass
            yield
        finally:
            self._pins.subtract(keys)
            for key in keys:
                if self._pins[key] <= 0:
                    del self._pins[key]
            if any(key in self._shared.spared and key not in self._pins for key in keys):
                await self.collect()

    @asynccontextmanager
    async def locked(self, keys: Iterable[str]) -> AsyncIterator[None]:
        """Hold several named locks. They are taken in sorted order, which prevents deadlocks."""
        async with AsyncExitStack() as stack:
            for key in sorted(set(keys)):
                lock = self._locks.get(key)
                if lock is None:
                    lock = self._locks[key] = asyncio.Lock()
                await stack.enter_async_context(lock)
            yield

    async def commit(
        self,
        change: Callable[[StoreState], StoreState],
        *,
        documents: Mapping[str, bytes] | None = None,
        parsed: Parsed | None = None,
    ) -> Garbage:
        """Change the collection's metadata, on the disk first; remove unused layers and blobs.

        Args:
            change: returns the new state for the present one. If it raises an error, nothing
                changes.
            documents: small blobs that the new state needs, by digest.
            parsed: the configuration of a new image.

        Returns:
            The layers and blobs that were removed.

        Raises:
            ConflictError: the change sets a name that is taken.
        """

        def checked(whole: StoreState) -> StoreState:
            return holdings.changed(whole, self.access, change)

        return await to_the_end(self._commit(checked, documents or {}, parsed))

    async def commit_whole(self, change: Callable[[StoreState], StoreState]) -> Garbage:
        """Change the metadata of several collections; `change` has to keep within `access`."""
        return await to_the_end(self._commit(change, {}, None))

    async def _commit(
        self,
        change: Callable[[StoreState], StoreState],
        documents: Mapping[str, bytes],
        parsed: Parsed | None,
    ) -> Garbage:
        async with self._mutex:
            before = self.whole
            changed = change(before)
            after, garbage = states.collected(changed, self._pins)
            needed = states.needed_blobs(after)
            candidates = (states.needed_blobs(before) | self._shared.loose) - needed
            dead = candidates - self._pins.keys()
            self._shared.spared = (candidates - dead) | set(states.unused_layers(after))
            # The metadata on the disk may still list unused layers. So they can be removed even if
            # the disk is full and the metadata cannot be written.
            if changed is not before or documents:
                await self._store(before, after, documents)
            self._shared.state = after
            self._shared.loose = candidates - dead
            if parsed is not None:
                self.parsed[parsed.id] = parsed
            for image_id in dict(before.records()).keys() - dict(after.records()).keys():
                del self.parsed[image_id]
            paths = [self.disk.layer(layer.directory) for layer in garbage.layers]
            paths += [self.disk.split(diff_id) for diff_id in garbage.diff_ids]
            paths += [self.disk.blob(digest) for digest in dead]
            aside = await self.in_thread(lambda _: self.disk.set_aside(paths)) if paths else []
        # Removing large trees takes seconds, for which the caller does not wait.
        if aside:
            await self.in_thread(lambda _: self.disk.clear(aside))
        await self.save_again()
        return garbage

    async def _store(
        self, before: StoreState, after: StoreState, documents: Mapping[str, bytes]
    ) -> None:
        """Write the metadata; if the disk is full, a change that only removes is written later."""

        def write(_: threading.Event) -> None:
            for digest, data in documents.items():
                self.disk.write_blob(digest, data)
            self.disk.store(after)

        try:
            await self.in_thread(write)
        except ResourceExhaustedError as error:
            if documents or not states.is_reduction(before, after):
                raise
            self._shared.fault = error.message
            log.warning("image_metadata_not_written", error=error.message)
        else:
            self._shared.fault = ""

    async def save_again(self) -> None:
        """Try again to write metadata for which there was no room."""
        if not self.fault:
            return
        async with self._mutex:
            state = self.whole
            try:
                await self.in_thread(lambda _: self.disk.store(state))
            except SwarmError as error:
                self._shared.fault = error.message
            else:
                self._shared.fault = ""
                log.info("image_metadata_written_again")

    async def collect(self) -> None:
        """Remove unused layers, which failed operations have left."""
        await self.commit(lambda state: state)

    async def ensure_layer(
        self,
        diff_id: str,
        blob: Path,
        scratch: Path,
        *,
        blob_digest: str,
        report: Callable[[int], None] | None = None,
        is_proven: bool = True,
    ) -> None:
        """Unpack a layer if the store does not have it, and move its blob into the store.

        The caller must have pinned the diff ID. Unless it `is_proven` that the caller may have
        this layer, the blob is checked even if the store has the layer.

        Raises:
            InvalidError: the layer is damaged, refused, or has another digest.
        """
        assert self._pins[diff_id] > 0, "a layer that is not pinned may be collected at once"
        async with self.locked([f"layer {diff_id}"]):
            if diff_id in self.state.layers:
                if not is_proven:
                    await self._check(diff_id, blob_digest, blob)
                return
            target = scratch / f"unpacked-{hex_of(diff_id)}"

            def unpack(stop: threading.Event) -> Unpacked:
                target.mkdir()
                return unpack_blob(blob, target, f"the layer {diff_id}", stop, report)

            unpacked = await self.in_thread(unpack)
            check_digests(unpacked, diff_id, blob_digest)
            await self.install_layer(unpacked, target, blob)

    async def install_layer(
        self, unpacked: Unpacked, directory: Path, blob: Path, *, is_split: bool = False
    ) -> None:
        """Move an unpacked layer and its blob or its split, both complete, into the store.

        The caller must hold the layer's lock and have pinned the layer.
        """
        await to_the_end(self._install_layer(unpacked, directory, blob, is_split=is_split))

    async def _install_layer(
        self, unpacked: Unpacked, directory: Path, blob: Path, *, is_split: bool
    ) -> None:
        async with self._mutex:
            taken = {layer.directory for layer in self.state.layers.values()}
            record = LayerRecord(
                directory=states.directory_name(unpacked.diff_id, taken),
                blob=unpacked.blob_digest,
                blob_bytes=unpacked.tar_bytes if is_split else blob.stat().st_size,
                is_gzip=not is_split and is_gzip(blob),
                tar_bytes=unpacked.tar_bytes,
                size_bytes=unpacked.size_bytes,
            )

            def move(_: threading.Event) -> None:
                take = self.disk.take_split if is_split else self.disk.take_blob
                take(unpacked.blob_digest, blob)
                self.disk.take_layer(record.directory, directory)

            self._shared.loose.add(unpacked.blob_digest)
            await self.in_thread(move)
            # No image has the layer yet, so it need not be on the disk before the image is
            # committed.
            layers = {**self.state.layers, unpacked.diff_id: record}
            self._shared.state = msgspec.structs.replace(self.whole, layers=layers)

    async def split_layer(self, diff_id: str) -> None:
        """Replace a layer's uncompressed blob by its split, if that and the files reproduce it."""
        async with self.pinned([diff_id]), self.locked([f"layer {diff_id}"]):
            layer, blob = self.whole.layers.get(diff_id), self.disk.blob(diff_id)
            if layer is None or not blob.exists() or states.is_pushed_as_is(self.whole, diff_id):
                return

            def split(stop: threading.Event) -> None:
                target = scratch / "split"
                with blob.open("rb") as file:
                    write_split(Watched(file, stop), target, f"the layer {diff_id}")
                chunks = join_split(target, self.disk.layer(layer.directory), diff_id)
                with closing(chunks):
                    joined = Watched(ChunkReader(chunks), stop)
                    while joined.read(CHUNK_BYTES):
                        pass
                self.disk.take_split(diff_id, target)
                self.disk.sync()
                blob.unlink()

            async with self.scratch() as scratch:
                try:
                    await self.in_thread(split)
                except CorruptError as error:
                    log.info("layer_not_split", diff_id=diff_id, reason=error.message)

    async def split_blobs(self) -> set[str]:
        """Return the digests of the blobs that exist only as splits."""

        def find(_: threading.Event) -> set[str]:
            digests = (f"sha256:{path.name}" for path in self.disk.splits.glob("*"))
            return {digest for digest in digests if not self.disk.blob(digest).exists()}

        return await self.in_thread(find)

    def size_of_blob(self, digest: str) -> int | None:
        """Return the size of a blob that `reading` can provide; None for any other."""
        try:
            return self.disk.blob(digest).stat().st_size
        except FileNotFoundError:
            layer = self.whole.layers.get(digest)
            return layer.tar_bytes if layer and self.disk.split(digest).exists() else None

    def reading(self, digest: str) -> AbstractContextManager[Reader]:
        """Return what opens a blob in a thread. Pin the digest while it is read."""
        return self.disk.reading(digest, self.whole.layers.get(digest))

    async def copy_blob(self, digest: str, target: Path) -> None:
        """Write a blob to a file, also one that exists only as a split."""
        async with self.pinned([digest]):
            source = self.reading(digest)

            def write(stop: threading.Event) -> None:
                with source as reader, target.open("wb") as file:
                    watched = Watched(reader, stop)
                    while data := watched.read(CHUNK_BYTES):
                        file.write(data)

            await self.in_thread(write)

    async def ensure_blob(self, diff_id: str, digest: str, file: Path) -> None:
        """Store another blob for an existing layer; the caller must have pinned both digests.

        Raises:
            InvalidError: the blob belongs to another layer.
        """
        if self.disk.blob(digest).exists():
            return
        await self._check(diff_id, digest, file)
        self._shared.loose.add(digest)
        await self.in_thread(lambda _: self.disk.take_blob(digest, file))

    async def _check(self, diff_id: str, digest: str, file: Path) -> None:
        checked = await self.in_thread(lambda stop: check_blob(file, f"the layer {diff_id}", stop))
        check_digests(checked, diff_id, digest)

    async def add_image(
        self,
        parsed: Parsed,
        config: bytes,
        names: Iterable[Reference],
        *,
        manifest: tuple[str, bytes] | None = None,
        blobs: tuple[states.Blob, ...] = (),
        parent: ImageID = ImageID(""),  # noqa: B008 -- a string
        pulled_by: Mapping[str, bytes] | None = None,
        is_built: bool = False,
        origin: str = "",
    ) -> None:
        """Add an image. All its layers must exist and be pinned.

        `pulled_by` has the indexes and the manifest of an image that comes from a registry.
        """
        is_pulled, origin = pulled_by is not None, origin or self.origin
        documents = {**(pulled_by or {}), **(dict([manifest]) if manifest else {})}
        record = ImageRecord(
            diff_ids=parsed.diff_ids,
            config_bytes=len(config),
            manifest=manifest[0] if manifest else "",
            blobs=blobs,
            parent=parent,
            documents=tuple(pulled_by or ()),
            is_built=is_built,
        )
        await self.in_thread(lambda _: self.disk.sync())
        await self.commit(
            lambda state: states.with_image(
                state, parsed.id, record, names, is_pulled=is_pulled, origin=origin
            ),
            documents={parsed.id: config, **documents},
            parsed=parsed,
        )

    async def claim(self, image_id: ImageID) -> None:
        """Make an image a user's, so that the node never removes it by itself."""
        await self.commit(lambda state: states.with_provenance(state, image_id, None))

    def image(self, image_id: ImageID, parts: Mapping[str, StoreState] | None = None) -> Image:
        """Return an image with the names that it has in `parts`, by default in all in reach.

        Raises:
            NotFoundError: the image does not exist; another client may just have removed it.
        """
        if parts is None:
            parts = holdings.in_reach(self.whole, self.access) | {
                self.access.collection: self.state
            }
        holders = {path: held for path, held in parts.items() if _is_visible(held, image_id)}
        holders = holders or {path: held for path, held in parts.items() if image_id in held.images}
        if not holders:
            raise NotFoundError(
                "image", image_id, f"image {image_id} was removed during the operation"
            )
        parsed, record = self.parsed[image_id], next(iter(holders.values())).images[image_id]
        layers = [self.whole.layers[diff_id] for diff_id in record.diff_ids]
        is_pulled: dict[Reference, bool] = {}
        for held in holders.values():
            for name in states.names_of(held, image_id):
                is_pulled.setdefault(parse_reference(name), name in held.pulled_tags)
        names = list(is_pulled)
        has_parent = any(_is_visible(held, record.parent) for held in parts.values())
        sizes = iter(layer.size_bytes for layer in layers)
        return Image(
            id=image_id,
            repo_tags=tuple(sorted(name.familiar for name in names if not name.digest)),
            repo_digests=tuple(sorted(name.familiar for name in names if name.digest)),
            pulled_tags=tuple(sorted(name.familiar for name in names if is_pulled[name])),
            collections=tuple(holders),
            config=parsed.config,
            architecture=parsed.platform.architecture,
            os=parsed.platform.os,
            variant=parsed.platform.variant,
            author=parsed.author,
            comment=parsed.comment,
            created=parsed.created,
            diff_ids=record.diff_ids,
            layer_dirs=tuple(
                str(self.disk.layer(self.whole.layers[diff_id].directory))
                for diff_id in states.overlay_order(record.diff_ids)
            ),
            size_bytes=sum(layer.size_bytes for layer in layers),
            parent=record.parent if has_parent else ImageID(""),
            history=tuple(
                entry
                if entry.empty_layer
                else msgspec.structs.replace(entry, size_bytes=next(sizes, 0))
                for entry in parsed.history
            ),
        )


def _is_visible(held: StoreState, image_id: ImageID) -> bool:
    record = held.images.get(image_id)
    return record is not None and not record.is_hidden


class ProgressReporter:
    """Passes progress from a thread to the event loop, but not more often than people can see."""

    def __init__(self, sink: ProgressSink, status: str, label: str, total: int) -> None:
        """Report to `sink` on the running event loop; `status` and `label` are in each message."""
        self._sink = sink
        self._status = status
        self._label = label
        self._total = total
        self._next = 0
        self._loop = asyncio.get_running_loop()

    def __call__(self, count: int) -> None:
        """Report how many bytes the thread has processed."""
        if count < self._next:
            return
        self._next = count + max(self._total // _REPORT_STEPS, _REPORT_BYTES_MIN)
        message = ProgressMessage(
            status=self._status, id=self._label, current=count, total=self._total
        )
        self._loop.call_soon_threadsafe(self._sink, message)


def retry_progress(progress: ProgressSink) -> Callable[[str, float], None]:
    """Return a function that reports the reason for a retry, and the pause in seconds."""
    return lambda reason, seconds: progress(
        ProgressMessage(status=f"Retrying in {seconds:g} seconds: {reason}")
    )


def check_digests(unpacked: Unpacked, diff_id: str, blob_digest: str) -> None:
    """Compare the digests of a layer's data with those that the image names.

    Raises:
        InvalidError: a digest differs.
    """
    if unpacked.blob_digest != blob_digest:
        raise InvalidError(
            f"the blob {blob_digest} is corrupt: its contents have the digest "
            f"{unpacked.blob_digest}"
        )
    if unpacked.diff_id != diff_id:
        raise InvalidError(
            f"the layer {diff_id} is corrupt or belongs to another image: its contents have the "
            f"digest {unpacked.diff_id}"
        )


def recovered(disk: StoreDirectory, stop: threading.Event) -> Content:
    """Read the metadata, repair the store, and remove files that do not belong to it. This blocks.

    A layer without its directory is unpacked again. An image with missing parts is removed with a
    warning, as it can be pulled again. Otherwise a damaged image would keep the node from starting.
    """
    loaded = disk.load()
    stored, garbage = states.collected(loaded, ())
    layers = {
        diff_id: layer
        for diff_id, layer in stored.layers.items()
        if disk.layer(layer.directory).is_dir() or _unpacked_again(disk, diff_id, layer, stop)
    }
    parsed: dict[ImageID, Parsed] = {}
    state = holdings.with_all_parts(
        msgspec.structs.replace(stored, layers=layers),
        lambda held: _without_damaged(disk, held, parsed),
    )
    state, dropped = states.collected(state, ())
    fault = _stored(disk, state) if state != loaded else ""
    removed = disk.sweep(state)
    if removed or garbage.layers or dropped.layers:
        log.info("image_leftovers_removed", count=len(removed))
    return Content(disk, state, parsed, fault=fault)


def _without_damaged(
    disk: StoreDirectory, held: StoreState, parsed: dict[ImageID, Parsed]
) -> StoreState:
    """Remove a collection's images that lack a part, and add the others to `parsed`."""
    lost: list[ImageID] = []
    images: dict[ImageID, ImageRecord] = {}
    for image_id, record in held.images.items():
        config = parsed.get(image_id) or _sound_config(disk, image_id)
        if config is None or not set(record.diff_ids) <= held.layers.keys():
            part = "configuration" if config is None else "layers"
            log.warning("image_dropped_damaged", image_id=image_id, error=f"its {part} are lost")
            lost.append(image_id)
            continue
        parsed[image_id] = config
        has_manifest = not record.manifest or disk.blob(record.manifest).exists()
        images[image_id] = (
            record if has_manifest else msgspec.structs.replace(record, manifest="", blobs=())
        )
    held = msgspec.structs.replace(held, images=images)
    for image_id in lost:
        held = states.without_names(held, states.names_of(held, image_id))
    return held


def _stored(disk: StoreDirectory, state: StoreState) -> str:
    """Write the metadata. If the disk is full, return a message, so that images can be removed."""
    try:
        disk.sync()
        disk.store(state)
    except OSError as error:
        sentence = sentence_of(error, disk.root)
        if not isinstance(sentence, ResourceExhaustedError):
            raise
        log.warning("image_metadata_not_written", error=sentence.message)
        return sentence.message
    return ""


def _unpacked_again(
    disk: StoreDirectory, diff_id: str, layer: LayerRecord, stop: threading.Event
) -> bool:
    blob = disk.blob(layer.blob)
    if not blob.exists():
        return False
    try:
        scratch = disk.new_scratch()
    except OSError as error:
        log.warning("layer_not_mended", diff_id=diff_id, error=reason_of(error))
        return False
    try:
        unpacked = unpack_blob(blob, scratch, f"the layer {diff_id}", stop)
        check_digests(unpacked, diff_id, layer.blob)
        disk.take_layer(layer.directory, scratch)
    except SwarmError as error:
        log.warning("layer_not_mended", diff_id=diff_id, error=error.message)
        disk.clear([scratch])
        return False
    log.info("layer_unpacked_again", diff_id=diff_id)
    return True


def _sound_config(disk: StoreDirectory, image_id: ImageID) -> Parsed | None:
    try:
        parsed = parse_config(disk.blob(image_id).read_bytes(), image_id, is_stored=True)
    except (FileNotFoundError, InvalidError) as error:
        log.warning("image_config_unreadable", image_id=image_id, error=reason_of(error))
        return None
    return parsed if parsed.id == image_id else None

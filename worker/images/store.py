"""The image store of this node, which all other parts of the daemon use.

The store's state changes only in the event loop's thread, by `Content.commit`. Long operations run
in threads or in skopeo. An image is visible only if all its parts are on the disk.

`within` gives the store as one request, build or task may use it. Without that it is an
administrator's who names no collection: it has all images, and new ones belong to `/`.
"""

from __future__ import annotations

import asyncio
import platform as machines
import tarfile
import threading
from collections.abc import AsyncIterator, Callable, Container, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Self

import msgspec

from proto.access.imageaccess import ImageAccess
from proto.clock import Clock
from proto.errors import DeniedError, InvalidError, NotFoundError, UnavailableError, with_message
from proto.ids import ImageID
from proto.images import references
from proto.images.references import Reference
from proto.objects import RegistryAuth
from worker.images import archive, holdings, removal, saving
from worker.images import state as states
from worker.images.api import HINT_MARK, Deletion, Image, ProgressMessage, PushedManifest, TagCheck
from worker.images.content import Content, ProgressReporter, ProgressSink, recovered
from worker.images.disk import StoreDirectory
from worker.images.formats.config import (
    ImagePlatform,
    RawConfig,
    chain_ids,
    digest_of,
    host_platform,
    image_with_rootfs,
    parse_config,
    parse_platform,
)
from worker.images.layers.compression import Hashing, decompressed
from worker.images.layers.unpack import LayerUnpacker, Unpacked
from worker.images.removal import Uses, no_such_image, short_id
from worker.images.state import ImageRecord, StoreState
from worker.images.transfer import registry
from worker.images.transfer.pull_through import PullCache
from worker.images.work import Reader, StreamReader, Watched, in_own_thread, in_thread

Source = AsyncIterator[bytes] | Path

# How long the layers of an interrupted pull are kept for the next attempt.
KEPT_SECONDS = 24 * 3600.0


def _ignore(_: ProgressMessage) -> None:
    """Ignore a progress message."""


class ImageStore:
    """The images of this node.

    Attributes:
        pull_cache: the cluster's pull-through cache, which pulls try first.
    """

    def __init__(
        self, content: Content, clock: Clock, host: ImagePlatform, *, for_use: bool = True
    ) -> None:
        """Create the store for `content`; callers use `open` instead."""
        self.pull_cache: PullCache | None = None
        self._for_use = for_use
        self._content = content
        self._clock = clock
        self._host = host

    @classmethod
    async def open(cls, root: Path, clock: Clock, *, machine: str = "") -> Self:
        """Open the store in a directory, and repair what a crash has left.

        Args:
            root: the directory. Its path should be short: it is part of the path of every layer,
                and all paths of an overlay mount must fit into one page.
            clock: the clock for the creation times of images.
            machine: the machine's architecture as `uname -m` prints it; "" means this machine.

        Raises:
            ConflictError: another process uses the directory.
            CorruptError: the metadata cannot be read.
        """

        def prepare(stop: threading.Event) -> Content:
            disk = StoreDirectory(root)
            try:
                return recovered(disk, stop)
            except BaseException:
                disk.close()
                raise

        content = await in_thread(prepare, root)
        return cls(content, clock, host_platform(machine or machines.machine()))

    @property
    def platform(self) -> ImagePlatform:
        """The platform of this node."""
        return self._host

    async def close(self) -> None:
        """Release the directory. All operations must have ended."""
        self._content.disk.close()

    def within(self, access: ImageAccess, *, for_use: bool = True) -> ImageStore:
        """Return the store for an operation with these rights.

        Unless it is `for_use`, the operation only shows or removes images, so that `resolve` also
        takes names without trust.
        """
        store = ImageStore(self._content.within(access), self._clock, self._host, for_use=for_use)
        store.pull_cache = self.pull_cache
        return store

    def for_tasks(self) -> ImageStore:
        """Return the store whose pulls are the node's own, not a user's."""
        store = self.within(self._content.access)
        store.content.origin = states.TASK
        return store

    @property
    def has_collections(self) -> bool:
        """Whether any image belongs to another collection than `/`."""
        return bool(self._content.whole.collections)

    @property
    def content(self) -> Content:
        """The blobs and layers, for the builder and the cluster's store."""
        return self._content

    @property
    def fault(self) -> str:
        """The reason why a removal is not on the disk yet; "" if everything is."""
        return self._content.fault

    async def save_again(self) -> None:
        """Try again to write metadata for which the disk had no room; errors are not raised."""
        await self._content.save_again()

    # Looking.

    def has_repository(self, ref: str) -> bool:
        """Tell whether this node has an image of the same repository, in whatever version."""
        name = references.parse_reference(ref).name
        names = (full for held in self._parts().values() for full in (*held.tags, *held.digests))
        return any(references.parse_reference(full).name == name for full in names)

    def _parts(self) -> dict[str, StoreState]:
        return holdings.in_reach(self._content.whole, self._content.access)

    def find(self, ref: str, *, for_use: bool = True) -> holdings.Found:
        """Find an image by its name, digest, ID or a unique beginning of its ID.

        Args:
            ref: one of these.
            for_use: whether something is run or built from it, so that its name must be trusted.

        Raises:
            NotFoundError: the image does not exist, or is out of reach.
            InvalidError: `ref` has none of these forms.
        """
        whole, access = self._content.whole, self._content.access
        found = holdings.find(whole, access, ref, for_use=for_use)
        if found is not None:
            return found
        other = holdings.find(whole, access, ref, for_use=False) if whole.collections else None
        if other is not None and other.name is not None:
            raise access.untrusted(other.name.familiar, other.collection)
        raise no_such_image(ref)

    def has(self, ref: str) -> bool:
        """Tell whether `find` finds an image, be it by a name without trust."""
        whole, access = self._content.whole, self._content.access
        return holdings.find(whole, access, ref, for_use=False) is not None

    def resolve(self, ref: str) -> Image:
        """Return the image that `find` finds."""
        found, parts = self.find(ref, for_use=self._for_use), self._parts()
        return self._content.image(
            found.image_id, {found.collection: parts[found.collection]} | parts
        )

    def _holder(self, found: holdings.Found) -> Content:
        """Return the content of the collection in which an image was found."""
        access = msgspec.structs.replace(self._content.access, collection=found.collection)
        return self._content.within(access)

    def check_platform(self, ref: str, platform: str) -> None:
        """Refuse an image whose programs are for another platform than a user asks for.

        Raises:
            NotFoundError: the image does not exist, or is for another platform.
            InvalidError: `platform` has another form than `linux/arm64`.
        """
        image, wanted = self.resolve(ref), parse_platform(platform, self._host)
        found = ImagePlatform(image.os, image.architecture, image.variant)
        if not wanted.runs(found):
            # Clients pull the right one then.
            raise NotFoundError(
                "image",
                ref,
                f"image with reference {ref} was found but does not match the specified platform: "
                f"wanted {wanted}, actual: {found}",
            )

    def list_ids(self) -> set[ImageID]:
        """Return the IDs of all images."""
        return {
            image_id
            for held in self._parts().values()
            for image_id, record in held.images.items()
            if not record.is_hidden
        }

    def images(self, among: Container[str] | None = None) -> list[Image]:
        """Return all images, or those with some IDs, the newest first."""
        parts, ids = self._parts(), self.list_ids()
        found = [self._content.image(key, parts) for key in ids if among is None or key in among]
        return sorted(found, key=lambda image: (-image.created, image.id))

    def layer_bytes(self) -> dict[str, int]:
        """Return the sizes of all layers by their digests."""
        layers = self._content.state.layers
        return {diff_id: layer.size_bytes for diff_id, layer in layers.items()}

    # Loading, saving, pulling and pushing.

    async def load(
        self,
        stream: Source,
        *,
        progress: ProgressSink = _ignore,
        check_name: Callable[[str], None] = lambda _: None,
    ) -> list[str]:
        """Load the images of an archive (docker-archive or OCI layout, compressed or not).

        `check_name` gets each name before anything is loaded, and raises if that is taken.

        Returns:
            The names of the loaded images, and the IDs of those without a name.

        Raises:
            InvalidError: the archive is damaged or truncated, or contains no image. Images before
                a damaged one stay loaded.
            ResourceExhaustedError: the disk is full.
        """
        loaded: list[str] = []
        async with self._content.scratch() as scratch:
            contents = await self._consume(
                stream, lambda reader, _: archive.take_apart(reader, scratch)
            )
            images = await self._content.in_thread(
                lambda _: archive.images_of(contents, self._host)
            )
            for image in images:
                self._check_loadable(image)
                for name in image.names:
                    check_name(name.familiar)
            for image in images:
                await self._add(image, scratch, progress)
                loaded += [name.familiar for name in image.names] or [image.parsed.id]
        return loaded

    async def import_rootfs(
        self,
        stream: Source,
        ref: str = "",
        *,
        changes: Sequence[str] = (),
        message: str = "",
        platform: str = "",
        progress: ProgressSink = _ignore,
        base: ImageID | None = None,
        config: RawConfig | None = None,
        author: str = "",
    ) -> Image:
        """Create an image with one layer from a tar archive of a file system, compressed or not.

        Args:
            stream: the archive.
            ref: the name of the image; "" for none.
            changes: Dockerfile instructions that are applied to the image's configuration.
            message: a comment for the image's history.
            platform: the platform of the file system, such as `linux/arm64`; "" means this
                machine's.
            progress: called with progress messages.
            base: the image whose layers come below the new one.
            config: the configuration to which `changes` are applied.
            author: who has made the image.

        Raises:
            InvalidError: the archive is damaged or refused, or an instruction or the platform is
                not valid.
            ResourceExhaustedError: the disk is full.
        """
        from worker.images.formats.changes import apply_changes  # noqa: PLC0415 -- late

        name = references.parse_new_name(ref) if ref else None
        if name is not None and name.digest:
            raise InvalidError("cannot import digest reference")
        if name is not None:
            self.check_tag(name)
        command = " ".join(config.cmd or ()) if config is not None else ""
        config = apply_changes(changes, config)
        wanted = parse_platform(platform, self._host)
        content = self._content
        async with content.scratch() as scratch:
            blob, directory = scratch / "layer.tar", scratch / "layer"
            unpacked = await self._consume(
                stream, lambda reader, _: _unpack_plain(reader, blob, directory)
            )
            diff_id = unpacked.diff_id
            try:
                async with content.pinned([diff_id, unpacked.blob_digest]):
                    async with content.locked([f"layer {diff_id}"]):
                        if diff_id not in content.state.layers:
                            await content.install_layer(unpacked, directory, blob)
                    below = None if base is None else content.disk.blob(base).read_bytes()
                    data = image_with_rootfs(
                        diff_id=diff_id,
                        config=config,
                        platform=wanted,
                        now=self._clock.wall(),
                        message=message,
                        author=author,
                        base=below,
                        command=command,
                    )
                    image_id = await self._describe(data, name, parent=base or ImageID(""))
            except BaseException:
                await content.collect()
                raise
        progress(ProgressMessage(status=image_id))
        return content.image(image_id)

    def save(self, refs: Sequence[str]) -> AsyncIterator[bytes]:
        """Yield an archive of images, which Docker, skopeo and `load` can read.

        A name without a tag selects all tags of its repository. An image that is selected by its ID
        has no name in the archive.

        Raises:
            NotFoundError: an image does not exist. This is raised by the call itself.
            CorruptError: a stored layer is damaged. This is raised by the iterator.
        """
        saved: dict[ImageID, list[Reference]] = {}
        for ref in refs:
            for image_id, name in self._to_save(ref):
                names = saved.setdefault(image_id, [])
                if name is not None and name not in names:
                    names.append(name)
        state, records = self._content.whole, dict(self._content.whole.records())
        return self._saved(
            [
                saving.Saved(
                    id=image_id,
                    config_bytes=records[image_id].config_bytes,
                    layers=tuple((diff, state.layers[diff]) for diff in records[image_id].diff_ids),
                    names=tuple(names),
                    created=self._content.parsed[image_id].created,
                )
                for image_id, names in saved.items()
            ]
        )

    async def pull(
        self,
        ref: str,
        *,
        auth: RegistryAuth | None = None,
        platform: str = "",
        progress: ProgressSink = _ignore,
        check: TagCheck | None = None,
    ) -> Image:
        """Pull an image from its registry; existing layers are not fetched again.

        With `check`, a registry that does not respond is given up quickly.

        Raises:
            NotFoundError: the registry does not have the image, or not for this platform.
            DeniedError: the registry does not accept the credentials.
            UnavailableError: the registry cannot be reached.
            InvalidError: `ref` is not a reference, or the received data is damaged.
        """
        reference = references.parse_tagged(ref)
        oldest = self._clock.wall() - KEPT_SECONDS
        await self._content.in_thread(lambda _: self._content.disk.drop_all_kept(older_than=oldest))
        try:
            return await registry.pull(
                self._content,
                reference,
                auth=auth,
                platform=platform,
                host=self._host,
                progress=progress,
                check=check,
                cache=self.pull_cache,
            )
        except (NotFoundError, DeniedError, UnavailableError) as error:
            if hint := self._hint(ref):
                raise with_message(error, f"{error.message}{HINT_MARK}{hint}") from error
            raise

    def _hint(self, ref: str) -> str:
        """Say why an image that no registry has may not have been found here; "" if there is none.

        The text does not depend on images that are out of reach.
        """
        whole, access = self._content.whole, self._content.access
        if holdings.find(whole, access, ref, for_use=True) is not None:
            return ""
        if (other := holdings.find(whole, access, ref, for_use=False)) is not None:
            return f"the image of this name in {other.collection} is used only there, or by its ID"
        if access.reaches_all or references.has_host(ref):
            return ""
        return "an image that others have built or loaded needs image.use on its collection"

    async def push(
        self, ref: str, *, auth: RegistryAuth | None = None, progress: ProgressSink = _ignore
    ) -> PushedManifest:
        """Push the image with this tag to its registry; return its manifest there.

        Raises:
            NotFoundError: no image of this node has this tag.
            DeniedError: the registry does not accept the credentials.
            UnavailableError: the registry cannot be reached.
        """
        reference = references.parse_tagged(ref)
        whole, access = self._content.whole, self._content.access
        found = holdings.find(whole, access, reference.full(), for_use=True)
        if found is None and not reference.digest:
            other = holdings.find(whole, access, reference.full(), for_use=False)
            if other is not None:
                raise access.untrusted(reference.familiar, other.collection)
            raise registry.nothing_tagged(reference)
        content = self._content if found is None else self._holder(found)
        return await registry.push(content, reference, auth=auth, progress=progress)

    async def registry_tags(
        self,
        repository: Reference,
        *,
        auth: RegistryAuth | None = None,
        progress: ProgressSink = _ignore,
    ) -> list[Reference]:
        """List the tags of a repository in its registry; raises as `pull` does."""
        return await registry.tags(self._content, repository, auth=auth, progress=progress)

    def local_tags(self, repository: Reference) -> list[Reference]:
        """List the tags of a repository that images here have, in their order.

        Raises:
            NotFoundError: there is none.
        """
        if tagged := self._tagged(repository):
            return [name for name, _ in tagged]
        raise registry.nothing_tagged(repository)

    def _tagged(self, repository: Reference) -> list[tuple[Reference, ImageID]]:
        tags = {full for held in self._parts().values() for full in held.tags}
        names = sorted(
            name for name in map(references.parse_reference, tags) if name.name == repository.name
        )
        return [(name, self.find(name.full(), for_use=False).image_id) for name in names]

    # Names and removal.

    def check_tag(self, name: Reference) -> None:
        """Refuse a name that is taken, before an image is made for it."""
        if not self._content.access.is_admin:
            holdings.check_tag(self._content.whole, self._content.access, name)

    async def tag(self, source: str, target: str, *, origin: str = "") -> None:
        """Give an image another name; if another image has that name, it loses it.

        The collection gets the image, if that is another one's. Without an `origin` it is a user's
        from now on.

        Raises:
            NotFoundError: the image `source` does not exist.
            InvalidError: `target` is not a valid name.
            ConflictError: the name is taken.
        """
        name = references.parse_new_name(target)
        if name.digest:
            raise InvalidError("refusing to create a tag with a digest reference")

        def change(state: StoreState) -> StoreState:
            image_id = self.find(source).image_id
            held = holdings.with_copy(state, self._content.whole, image_id)
            return states.with_image(held, image_id, held.images[image_id], [name], origin=origin)

        await self._content.commit(change)

    async def adopt(self, image_id: ImageID) -> None:
        """Give the collection an image that the daemon has fetched for it; reach is not checked."""
        content = self._content
        await content.commit(lambda state: holdings.with_copy(state, content.whole, image_id))

    async def move(self, ref: str) -> None:
        """Move an image with its names from its collection to that of this store.

        Raises:
            NotFoundError: the image does not exist.
        """
        access = self._content.access
        assert access.is_admin
        await self._content.commit_whole(
            lambda whole: holdings.moved(whole, self._elsewhere(ref), access)
        )

    def _elsewhere(self, ref: str) -> holdings.Found:
        """Find an image, in another collection than the store's own if there is one."""
        whole, access = self._content.whole, self._content.access
        others = holdings.with_part(whole, access.collection, _emptied)
        return holdings.find(others, access, ref, for_use=False) or self.find(ref, for_use=False)

    async def mark_published(self, names: Sequence[str], image_id: str) -> None:
        """Note that tags of an image have entered the cluster's store, whose later images win."""
        tags = [references.parse_tagged(name).full() for name in names]
        await self._content.commit(lambda state: states.with_published(state, tags, image_id))

    async def remove(
        self,
        ref: str,
        *,
        force: bool = False,
        in_use: Uses = (),
        in_hidden_use: Uses = (),
    ) -> list[Deletion]:
        """Remove a name, and the image with its last name; or by ID, an image with all its names.

        This applies to each collection in reach in which `ref` stands for the same image.

        Args:
            ref: a name or an ID; see above.
            force: whether to remove an image that has several names, or stopped containers. The
                layers are kept for such containers.
            in_use: the images that containers use. If it is a mapping, errors name the containers.
            in_hidden_use: those of containers that the caller may not see. They only keep layers.

        Raises:
            NotFoundError: the image does not exist.
            ConflictError: Docker's rules forbid the removal.
        """

        def decide(state: StoreState) -> removal.Removal:
            found = self.find(ref, for_use=False)
            key = found.image_id if found.name is None else found.name.full()
            if states.find_image(state, key) != (found.image_id, found.name):
                return removal.Removal(state=state, deleted=())
            return removal.remove(state, key, force=force, in_use=in_use)

        self.find(ref, for_use=False)
        deleted, _ = await self._remove(decide, {*in_use, *in_hidden_use})
        return deleted

    async def prune(
        self,
        *,
        all: bool = False,  # noqa: A002 -- the option's name
        in_use: Uses = (),
        filters: Mapping[str, Sequence[str]] | None = None,
        in_hidden_use: Uses = (),
    ) -> tuple[list[Deletion], int]:
        """Remove images that no container uses: those without a tag, or `all` of them.

        Args:
            all: whether to remove images with tags, too.
            in_use: the images that containers use.
            filters: the filters `until`, `label` and `label!`, as in the Engine API.
            in_hidden_use: as for `remove`.

        Returns:
            The names and images that were removed, and how many bytes that has freed.
        """
        parsed = self._content.parsed
        limits = removal.parse_filters(filters or {}, self._clock.wall())

        def decide(state: StoreState) -> removal.Removal:
            tagged = set(state.tags.values())
            candidates = [
                image_id
                for image_id, record in state.images.items()
                if not record.is_hidden
                and (all or image_id not in tagged)
                and limits.takes(parsed[image_id].created, parsed[image_id].config)
            ]
            return removal.prune(state, sorted(candidates), in_use)

        content, kept_bytes = self._content, 0
        if content.access.reaches_all:
            kept_bytes = await content.in_thread(lambda _: content.disk.drop_all_kept())
        deleted, freed = await self._remove(decide, {*in_use, *in_hidden_use})
        return deleted, freed + kept_bytes

    @property
    def has_hidden(self) -> bool:
        """Whether layers of images that were removed by force are kept for containers."""
        return any(record.is_hidden for _, record in self._content.whole.records())

    async def release(self, in_use: Uses) -> None:
        """Remove the layers of images that were removed by force, if no container uses them now.

        This has to be called after containers were removed. `remove` and `prune` do it, too.
        """
        await self._content.commit_whole(lambda whole: _released(whole, in_use))

    async def _remove(
        self, decide: Callable[[StoreState], removal.Removal], in_use: Uses
    ) -> tuple[list[Deletion], int]:
        """Apply a removal to each collection in reach."""
        access = self._content.access
        deleted: list[Deletion] = []
        configs: list[int] = []

        def in_part(path: str, state: StoreState) -> StoreState:
            decided = decide(state)
            deleted.extend(
                msgspec.structs.replace(step, collection=path) for step in decided.deleted
            )
            return _with_used(decided.state, state, in_use)

        def records(whole: StoreState) -> dict[ImageID, ImageRecord]:
            parts = holdings.in_reach(whole, access).values()
            return {image_id: record for held in parts for image_id, record in held.images.items()}

        def change(whole: StoreState) -> StoreState:
            before = records(whole)
            for collection in holdings.in_reach(whole, access):
                whole = holdings.with_part(whole, collection, partial(in_part, collection))
            whole = _released(whole, in_use)
            after = records(whole)
            deleted.extend(Deletion(deleted=chain) for chain in _chains_gone(before, after))
            configs.extend(
                before[image_id].config_bytes for image_id in before.keys() - after.keys()
            )
            return whole

        split = await self._content.split_blobs()
        garbage = await self._content.commit_whole(change)
        freed = sum(configs) + sum(
            layer.size_bytes + (0 if layer.blob in split else layer.blob_bytes)
            for layer in garbage.layers
        )
        return deleted, freed

    # Helpers.

    async def _consume[T](
        self, source: Source, function: Callable[[Reader, threading.Event], T]
    ) -> T:
        """Run `function` in a thread, with a reader of a stream or file."""
        loop = asyncio.get_running_loop()

        def run(stop: threading.Event) -> T:
            if isinstance(source, Path):
                with source.open("rb") as file:
                    return function(Watched(file, stop), stop)
            return function(Watched(StreamReader(source, loop, stop), stop), stop)

        return await in_own_thread(run, self._content.disk.root)

    def _check_loadable(self, image: archive.Loadable) -> None:
        """Refuse names that only a registry can vouch for, and those that are taken."""
        if self._content.access.is_admin:
            return
        for name in image.names:
            if references.parse_new_name(name.familiar).digest:
                raise InvalidError(f"the archive names an image by a digest: {name.familiar}")
        record = ImageRecord(diff_ids=(), config_bytes=0)
        holdings.changed(
            self._content.whole,
            self._content.access,
            lambda state: states.with_image(state, image.parsed.id, record, image.names),
        )

    async def _add(self, image: archive.Loadable, scratch: Path, progress: ProgressSink) -> None:
        """Add an image from an archive to the store."""
        content, parsed = self._content, image.parsed
        pins = [parsed.id, *parsed.diff_ids, *(blob.digest for blob in image.blobs)]
        try:
            async with content.pinned(pins):
                proven = content.proven()
                known = set(content.state.layers if proven is None else proven.diff_ids)
                for diff_id, file in zip(parsed.diff_ids, image.layers, strict=True):
                    if diff_id not in known:
                        report = ProgressReporter(
                            progress, "Loading layer", short_id(diff_id), file.size
                        )
                        await content.ensure_layer(
                            diff_id,
                            file.path,
                            scratch,
                            blob_digest=file.digest,
                            report=report,
                            is_proven=proven is None,
                        )
                        known.add(diff_id)
                    if image.manifest:
                        await content.ensure_blob(diff_id, file.digest, file.path)
                manifest = _with_digest(image.manifest) if image.manifest else None
                await content.add_image(
                    parsed, image.config, image.names, manifest=manifest, blobs=image.blobs
                )
        except BaseException:
            await content.collect()
            raise

    async def _describe(self, data: bytes, name: Reference | None, *, parent: ImageID) -> ImageID:
        """Create an image from its configuration; the new layer must be pinned."""
        parsed = parse_config(data, "the imported image")
        async with self._content.pinned([parsed.id]):
            names = [name] if name else []
            await self._content.add_image(parsed, data, names, parent=parent)
        return parsed.id

    def _to_save(self, ref: str) -> list[tuple[ImageID, Reference | None]]:
        found = holdings.find(self._content.whole, self._content.access, ref, for_use=False)
        named = _name_only(ref)
        if named is not None and (found is None or found.name is not None):
            of_repository = self._tagged(named)
            if of_repository:
                return [(image_id, name) for name, image_id in of_repository]
        if found is None:
            raise no_such_image(ref)
        _, image_id, name = found
        return [(image_id, name if name is not None and name.tag else None)]

    async def _saved(self, images: Sequence[saving.Saved]) -> AsyncIterator[bytes]:
        content = self._content
        pins: list[str] = [image.id for image in images]
        for image in images:
            for diff_id, layer in image.layers:
                pins += [diff_id, layer.blob]
        async with content.pinned(pins):
            for image_id in pins[: len(images)]:
                if image_id not in content.parsed:
                    raise no_such_image(image_id)
            stop = threading.Event()
            chunks = saving.archive(content.disk, images, stop)
            try:
                while chunk := await content.in_thread(lambda _: next(chunks, b"")):
                    yield chunk
            finally:
                stop.set()
                chunks.close()


def _emptied(held: StoreState) -> StoreState:
    return StoreState(layers=held.layers, collections=held.collections)


def _released(whole: StoreState, in_use: Uses) -> StoreState:
    return holdings.with_all_parts(whole, lambda held: states.without_hidden(held, in_use))


def _with_used(after: StoreState, before: StoreState, in_use: Uses) -> StoreState:
    """Keep the layers of the removed images that containers use."""
    kept = {
        image_id: msgspec.structs.replace(record, is_hidden=True)
        for image_id, record in before.images.items()
        if image_id in in_use and image_id not in after.images
    }
    return msgspec.structs.replace(after, images=after.images | kept) if kept else after


def _name_only(ref: str) -> Reference | None:
    try:
        reference = references.parse_reference(ref)
    except InvalidError:
        # It is an ID. The caller has checked that the image exists.
        return None
    return reference if reference.is_name_only else None


def _with_digest(data: bytes) -> tuple[str, bytes]:
    return digest_of(data), data


def _chains_gone(
    before: Mapping[ImageID, ImageRecord], after: Mapping[ImageID, ImageRecord]
) -> list[str]:
    """Return the chain IDs that no image has any more, beginning with the topmost layer."""
    kept = {chain for record in after.values() for chain in chain_ids(record.diff_ids)}
    gone: dict[str, None] = {}
    for image_id, record in before.items():
        if image_id not in after:
            gone |= dict.fromkeys(reversed(chain_ids(record.diff_ids)))
    return [chain for chain in gone if chain not in kept]


def _unpack_plain(reader: Reader, blob: Path, directory: Path) -> Unpacked:
    """Unpack a tar stream, and store the uncompressed archive as the layer's blob.

    After the last entry the blob has one end marker. Archives may lack it, or have padding there.
    """
    what = "the archive"
    directory.mkdir()
    with decompressed(reader, what) as plain, blob.open("x+b") as file:
        with LayerUnpacker(directory, what) as unpacker:
            size_bytes = unpacker.unpack(_Tee(plain, file.write))
        Hashing(plain).drain()
        file.truncate(unpacker.end)
        file.truncate(unpacker.end + 2 * tarfile.BLOCKSIZE)
        file.seek(0)
        kept = Hashing(file)
        kept.drain()
    return Unpacked(
        blob_digest=kept.digest,
        diff_id=kept.digest,
        tar_bytes=kept.count,
        size_bytes=size_bytes,
    )


class _Tee:
    """A reader that also writes the data to a file."""

    def __init__(self, source: Reader, write: Callable[[bytes], object]) -> None:
        self._source = source
        self._write = write

    def read(self, size: int, /) -> bytes:
        data = self._source.read(size)
        self._write(data)
        return data

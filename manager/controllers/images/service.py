"""The cluster's image store, as the API, the builder and the tasks of this node use it."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

import structlog

from manager.control.specs.image_pinning import find_image
from manager.controllers.images.copies import Copies, Downloads
from manager.controllers.images.peers import NO_QUORUM, Peers
from manager.controllers.images.sending import find_pieces
from manager.controllers.supervisor import Supervisor
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import Result
from manager.store import View
from manager.store.images.bucket import generation_of, images_with
from manager.store.images.repositories import blob_in
from proto.access.imageaccess import FULL_ACCESS, ImageAccess
from proto.clock import Clock
from proto.errors import (
    InvalidError,
    NotFoundError,
    PreconditionError,
    SwarmError,
    UnavailableError,
    reason_of,
    with_message,
)
from proto.ids import ImageID, NodeID
from proto.images.bucket import BucketReport
from proto.images.imagecache import CacheRequest
from proto.images.imagestore import Export, MoveName, Publication
from proto.images.references import DEFAULT_DOMAIN, Reference, parse_reference, parse_tagged
from proto.images.storenames import store_name
from proto.objects import ImageBlob, StorageSettings
from proto.system.backoff import Backoff
from proto.system.paths import path_exists
from proto.system.waiting import until_first
from proto.world import get_world
from worker.images.api import Image
from worker.images.blobs.exchange import export, install
from worker.images.blobs.fetched import FetchedImages
from worker.images.blobs.verify import Consume, ignore
from worker.images.formats.config import digest_of
from worker.images.store import ImageStore
from worker.images.transfer.pull_through import CachedFiles

if TYPE_CHECKING:
    from manager.controllers.host import Manager, NodeParts
    from manager.controllers.images.backup import BackupReader
    from manager.controllers.images.cache import ImageCache
    from manager.controllers.images.cacheclient import AskHere, CacheClient
    from manager.controllers.images.files import StoredFiles

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

FETCH_SECONDS_MAX = 30.0
"""How long a task waits for a blob that no manager sends, before it is rejected."""

FORMER_BLOBS_SECONDS = 3600.0
"""How long a node keeps its blobs when it is no longer a manager: a recovery may need them."""

COLLECT_SECONDS = 15.0
_COPIED = "swarm-build"
_FRESH_SECONDS_MAX = 2.0
_RETRY_SECONDS_MIN, _RETRY_SECONDS_MAX = 0.1, 2.0


class ClusterImages:
    """The cluster's image store on this node, whatever its role.

    Attributes:
        copies: the blobs that this node keeps as a manager.
    """

    def __init__(
        self, parts: NodeParts, images: ImageStore, clock: Clock, rng: random.Random
    ) -> None:
        """Start to clean up after the store; nothing else runs until it is used."""
        config = parts.config
        self._parts = parts
        self._images = images
        self._clock = clock
        self._rng = rng
        self._peers = Peers(parts, rng)
        self._downloads = Downloads()
        self.copies = Copies(config.blobs_dir, images.content, self._peers, self._downloads, rng)
        self._fetched = FetchedImages(config.fetched_dir, images, parts.resources.images_in_use)
        self._publishing: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._verifying: dict[str, asyncio.Task[bool]] = {}
        self._arrivals: dict[str, asyncio.Task[str]] = {}
        self._grants: list[tuple[NodeID, str]] = []
        self._supervisor = Supervisor()
        self._supervisor.start("unused images", self._clean_up)

    @cached_property
    def files(self) -> StoredFiles:
        """The blobs of the store, for a manager's registry and scanner."""
        from manager.controllers.images.files import StoredFiles  # noqa: PLC0415 -- a worker never loads it

        return StoredFiles(self._running_manager, self.copies, self._peers)

    def _running_manager(self) -> Manager:
        manager = self._parts.managing.manager
        if manager is None:
            raise UnavailableError("this node is no longer a manager")
        return manager

    async def close(self) -> None:
        """Stop all work in the background."""
        await self._supervisor.stop()
        tasks = [*self._verifying.values(), *self._arrivals.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self.copies.close()

    async def replicate(self, manager: Manager) -> None:
        """Keep a copy of every image, until cancelled."""
        from manager.controllers.images.compaction import Compaction  # noqa: PLC0415 -- a worker never loads it
        from manager.controllers.images.replica import Replica  # noqa: PLC0415 -- a worker never loads it

        build_cache = self._parts.config.builder.cache_dir
        await until_first(
            Replica(manager, self.copies, self._peers, self._clock).run(),
            Compaction(self.copies, self._images.content, build_cache).run(manager.store),
        )

    async def _clean_up(self) -> None:
        was_manager_at = self._clock.monotonic()

        async def collect() -> Result:
            nonlocal was_manager_at
            now, identity = self._clock.monotonic(), self._parts.life.identity
            if self._parts.life.error or (identity is not None and identity.role == "manager"):
                was_manager_at = now
            await self._fetched.collect(now)
            directory = self.copies.directory
            if now - was_manager_at > FORMER_BLOBS_SECONDS and path_exists(directory.root):
                await directory.destroy()
            return COLLECT_SECONDS

        retry = Retry("unused_images_not_removed", COLLECT_SECONDS)
        await Reconciler(collect, retry).run(delay_seconds=COLLECT_SECONDS)

    # --- publishing ---

    async def publish(
        self, names: Sequence[str], node_id: NodeID | None = None, access: ImageAccess = FULL_ACCESS
    ) -> list[Publication]:
        """Publish built images; those that stay local have the reason in their outcome."""
        if self._parts.life.identity is None:
            return [Publication(name=name) for name in names]
        outcomes = []
        for name in names:
            try:
                outcomes.append(await self.publish_one(name, node_id, access))
            except SwarmError as error:
                log.info("image_stays_local", image=name, reason=error.message)
                outcomes.append(Publication(name=_familiar(name), reason=error.message))
        return outcomes

    async def publish_one(
        self, text: str, node_id: NodeID | None = None, access: ImageAccess = FULL_ACCESS
    ) -> Publication:
        """Put the image with this name on a node, by default this one, into the store.

        Raises:
            SwarmError: it has stayed local, for the reason in the message.
        """
        manager = self._working_manager()
        from manager.controllers.images.publisher import Publisher  # noqa: PLC0415 -- a worker never loads it

        reference = parse_tagged(text)
        if reference.digest or reference.familiar_name == "sha256":
            raise InvalidError("only a name can be published: give it one with swarm image tag")
        if reference.domain != DEFAULT_DOMAIN:
            raise InvalidError(
                f"its name belongs to the registry {reference.domain}: push it there, or give it a "
                "name without a registry"
            )
        name, other = reference.familiar, None if node_id == self._peers.me.node_id else node_id
        publisher = Publisher(manager, self._images, self.copies, self._peers, access)
        # Of two builds of one name, the later one must win.
        async with self._publishing.setdefault(name, asyncio.Lock()):
            outcome = await publisher.publish(name, other)
            if (image := manager.store.view().images.get(outcome.digest)) is not None:
                await self._images.within(access).mark_published([name], image.image_id)
        log.info("image_published", image=name, digest=outcome.digest, copies=outcome.copies)
        return outcome

    async def publish_index(
        self, text: str, references: Sequence[str], access: ImageAccess, *, is_dry_run: bool = False
    ) -> Publication:
        """Give a name to the index of some images of the store, for different platforms."""
        from manager.controllers.images.indexes import combine_images  # noqa: PLC0415 -- few clusters are mixed
        from manager.controllers.images.publisher import Publisher  # noqa: PLC0415 -- a worker never loads it

        manager, name = self._working_manager(), store_name(text)
        if not name:
            raise InvalidError("an index needs a name without a registry or a digest")
        index = combine_images(await _fresh_view(manager), references, access)
        if is_dry_run:
            return Publication(name=name, digest=index.image.id)
        publisher = Publisher(manager, self._images, self.copies, self._peers, access)
        async with self._publishing.setdefault(name, asyncio.Lock()):
            return await publisher.publish_export(name, index)

    async def move_name(self, name: str, collection: str) -> None:
        """Move a name of the store, and its image, to another collection."""
        manager = self._working_manager()
        await self._peers.tell_leader(manager, MoveName(name, collection))

    def _working_manager(self) -> Manager:
        identity, manager = self._parts.life.identity, self._parts.managing.manager
        if identity is None:
            raise PreconditionError("this node is not in a swarm")
        if manager is None and identity.role == "manager":
            raise UnavailableError("this manager is locked or not running: see swarm info")
        if manager is None:
            raise PreconditionError(
                "this node is a worker; on a manager, run swarm image publish --node with this "
                "node's name"
            )
        if manager.is_majority_lost:
            raise UnavailableError(f"{NO_QUORUM}; run swarm image publish when they have one")
        return manager

    async def export(self, name: str, access: ImageAccess = FULL_ACCESS) -> Export:
        """Describe an image of this node for a manager that publishes it."""
        return await export(self._images.content, self._images.within(access).resolve(name))

    # --- fetching ---

    async def fetch(self, name: str) -> ImageID | None:
        """Bring an image of the store to this manager; None if it has none of this name.

        On a worker the result is always None: it may read only the images of its tasks.
        """
        manager = self._parts.managing.manager
        if manager is None:
            return None
        image = find_image(await _fresh_view(manager), name)
        if image is None:
            return None
        return (await self.fetch_pinned(parse_reference(name).with_digest(image.id).familiar)).id

    async def fetch_granted(self, text: str) -> ImageID:
        """Bring a base image to a node that builds for a manager; see `granted`."""
        return (await self.fetch_pinned(text)).id

    async def fetch_pinned(self, text: str) -> Image:
        """Bring the image with the digest of a reference to this node.

        Raises:
            SwarmError: the message names the image.
        """
        reference = parse_reference(text)
        name = reference.with_digest(reference.digest)
        try:
            await self._fetched.add(name.digest, self._clock.monotonic())
            with contextlib.suppress(NotFoundError):
                return self._images.resolve(text)
            obtain = partial(self._obtain, name)
            read = partial(self._read, name)
            image = await install(self._images.content, name, obtain, self._images.platform, read)
            await self._fetched.add(name.digest, self._clock.monotonic())
        except SwarmError as error:
            shown = text.partition("@")[0]
            message = f"cannot fetch {shown} from the cluster's image store: {error.message}"
            raise with_message(error, message) from error
        return image

    async def copy_from(self, node_id: NodeID, image_id: str) -> None:
        """Bring an image that another node has built to this manager, without the store.

        Unless it gets a tag, it is removed like an unused image of the store.
        """
        from manager.controllers.images.publisher import export_of  # noqa: PLC0415 -- a worker never loads it

        peer = self._peers.node(self._working_manager(), node_id)
        exported = await export_of(peer, image_id)
        if exported.image.image_id != image_id:
            raise InvalidError(f"{peer.name} has sent another image than {image_id}")
        digest = digest_of(exported.manifest)

        async def obtain(blob: ImageBlob, target: Path, consume: Consume) -> None:
            if blob.digest == digest:  # The node keeps no such manifest.
                await asyncio.to_thread(target.write_bytes, exported.manifest)
            else:
                await self._downloads.download([peer], digest, blob, target, consume)

        await self._fetched.add(digest, self._clock.monotonic())
        await install(self._images.content, parse_reference(_COPIED).with_digest(digest), obtain)

    async def _read(self, name: Reference, blob: ImageBlob, consume: Consume) -> None:
        await self._obtain(name, blob, None, consume)

    async def _obtain(
        self, name: Reference, blob: ImageBlob, target: Path | None, consume: Consume
    ) -> None:
        """Get a blob, and wait a little for managers that restart or repair their copies."""
        deadline, backoff = None, Backoff(_RETRY_SECONDS_MIN, _RETRY_SECONDS_MAX)
        while True:
            try:
                await self._obtain_once(name.digest, blob, target, consume)
            except UnavailableError:
                deadline = deadline or self._clock.monotonic() + FETCH_SECONDS_MAX
                if self._clock.monotonic() >= deadline:
                    raise
            else:
                return
            await asyncio.sleep(backoff.next_seconds())

    async def _obtain_once(
        self, digest: str, blob: ImageBlob, target: Path | None, consume: Consume
    ) -> None:
        manager = self._parts.managing.manager
        found = None
        if manager is not None:
            view = manager.store.view()
            if digest not in view.images:
                view = await _fresh_view(manager)
            if (image := view.images.get(digest)) is not None:
                found = blob_in(view, image, blob.digest)
        if manager is not None and found is not None:
            await self.copies.obtain(manager, *found, target, consume)
        else:
            await self._downloads.download(self._peers.managers(), digest, blob, target, consume)

    # --- the bucket and the pull-through cache ---

    async def claim_bucket(self, view: View, wanted: StorageSettings) -> None:
        """Check a bucket before it is used; see `BucketBlobs.claim`."""
        await self.copies.bucket.claim(view, wanted)

    async def note_bucket(self, report: BucketReport) -> None:
        """Store another manager's report about the bucket, on the leader."""
        from manager.controllers.images.bucket import apply_report  # noqa: PLC0415 -- only with a bucket

        await apply_report(self._running_manager().store, report)

    @cached_property
    def cache(self) -> ImageCache:
        """The leader's part of the pull-through cache."""
        from manager.controllers.images.cache import ImageCache  # noqa: PLC0415 -- only with the cache

        return ImageCache(self.files, self._clock)

    @cached_property
    def _cache_client(self) -> CacheClient:
        from manager.controllers.images.cacheclient import CacheClient  # noqa: PLC0415 -- only with the cache

        return CacheClient(self._peers, self.leading_cache)

    def leading_cache(self) -> AskHere | None:
        """Return the function that answers requests to the cache, if this node is the leader."""
        manager = self._parts.managing.manager
        return self.cache.answer if manager is not None and manager.store.term else None

    async def find_cached(self, request: CacheRequest) -> CachedFiles:
        """Have an image of a registry cached.

        Raises:
            UnavailableError: this node has to ask the registry itself.
        """
        manager = self._parts.managing.manager
        if manager is not None and manager.is_majority_lost:
            raise UnavailableError(NO_QUORUM)
        digest, image = await self._cache_client.ask(request)

        async def obtain(blob: ImageBlob, target: Path) -> None:
            await self._obtain_once(image.id, blob, target, ignore)

        return CachedFiles(digest, {blob.digest: blob for blob in image.blobs}, obtain)

    # --- backups ---

    @contextlib.asynccontextmanager
    async def backup(
        self, view: View, state: bytes, key: bytes | None
    ) -> AsyncIterator[AsyncGenerator[bytes]]:
        """Provide the pieces of a backup: the encrypted `state` of a view, and its images."""
        from manager.controllers.images.backup import frames, held_blobs  # noqa: PLC0415 -- only for backups

        manager = self._running_manager()
        async with held_blobs(manager, self.copies, view) as blobs:
            yield frames(self.copies, state, blobs, key, get_world().secure_rng, manager=manager)

    def backup_reader(self, stream: AsyncIterator[bytes], key: bytes | None) -> BackupReader:
        """Begin to read a backup with images."""
        from manager.controllers.images.backup import BackupReader  # noqa: PLC0415 -- only for backups

        return BackupReader(self.copies, stream, key)

    # --- serving other nodes ---

    async def digest_of(self, name: str, access: ImageAccess = FULL_ACCESS) -> str:
        """Return the digest of an image in the store; "" if this manager knows none of the name."""
        manager = self._parts.managing.manager
        image = None if manager is None else find_image(await _fresh_view(manager), name, access)
        return "" if image is None else image.id

    @contextlib.contextmanager
    def granted(self, node_id: NodeID, digest: str) -> Iterator[None]:
        """Let a node that builds for this manager read an image from it during a block."""
        self._grants.append((node_id, digest))
        try:
            yield
        finally:
            self._grants.remove((node_id, digest))

    def is_granted(self, node_id: NodeID, digest: str) -> bool:
        """Tell whether a node may read an image for a build."""
        return (node_id, digest) in self._grants

    async def blob_path(self, digest: str) -> str:
        """Return the path of this node's file with a blob.

        Raises:
            NotFoundError: it has none.
        """
        for path in (self.copies.directory.path(digest), self._images.content.disk.blob(digest)):
            if path.is_file():
                self.copies.directory.touch(digest)
                return str(path)
        raise NotFoundError("blob", digest, "it does not have the blob")

    def blob_pieces(
        self, digest: str, *, as_gzip: bool
    ) -> tuple[int, AsyncGenerator[bytes]] | None:
        """Return a blob's plain size and its pieces; None if this node does not have it."""
        return find_pieces(self.copies.directory, self._images.content, digest, as_gzip=as_gzip)

    def from_bucket(self, digest: str) -> tuple[int, AsyncGenerator[bytes]] | None:
        """Return the size and the pieces of a blob that this manager downloads from the bucket.

        The result is None if the bucket does not have it; see `arriving_pieces` for the pieces.
        """
        manager = self._parts.managing.manager
        view = None if manager is None else manager.store.view()
        if manager is None or view is None or not generation_of(view, digest):
            return None
        from manager.controllers.images.arrivals import arrive, arriving_pieces  # noqa: PLC0415 -- with a bucket

        image = next(images_with(view, digest))
        blob = next(blob for blob in image.blobs if blob.digest == digest)
        task = self._arrivals.get(digest)
        if task is None:
            task = asyncio.create_task(arrive(manager, self.copies, image, blob))
            task.add_done_callback(lambda _: self._arrivals.pop(digest))
            self._arrivals[digest] = task
        return blob.size, arriving_pieces(self.copies, blob, task)

    def verify_soon(self, digest: str) -> None:
        """Verify a blob that another node has found damaged; it is replaced if that is so."""
        if digest not in self._verifying:
            task = self._verifying[digest] = asyncio.create_task(self.copies.verify(digest))
            task.add_done_callback(lambda _: self._verifying.pop(digest))


async def _fresh_view(manager: Manager) -> View:
    """Return a state with all committed changes; without a quorum, the manager's own."""
    if not manager.is_majority_lost:
        try:
            async with asyncio.timeout(_FRESH_SECONDS_MAX):
                return await manager.store.read_barrier()
        except (UnavailableError, TimeoutError) as error:
            log.info("image_names_may_be_stale", error=reason_of(error))
    return manager.store.view()


def _familiar(name: str) -> str:
    try:
        return parse_tagged(name).familiar
    except InvalidError:
        return name

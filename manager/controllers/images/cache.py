"""The pull-through cache on the leader: asks registries, and fetches each image once.

Every request is put to the registry, with the caller's credentials, by a HEAD request. Requests
that it has admitted to the same image share one download.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, NamedTuple
from weakref import WeakValueDictionary

import msgspec
import structlog

from manager.control.storage import cache as rules
from manager.control.storage.cache import Admission
from manager.controllers.images.cachefill import Fill, Received
from manager.controllers.images.files import StoredFiles
from proto.clock import Clock
from proto.errors import (
    DeniedError,
    NotLeaderError,
    PreconditionError,
    SwarmError,
    UnavailableError,
    copy_error,
)
from proto.images.imagecache import CacheAnswer, CacheRequest
from proto.images.references import Reference, parse_tagged
from proto.objects import CachedImage, ClusterImage, RegistryAuth
from worker.images.distribution.client import RepositoryClient
from worker.images.formats.config import ImagePlatform
from worker.images.transfer import sources
from worker.images.transfer.tagchecks import CONNECT_SECONDS

if TYPE_CHECKING:
    from manager.controllers.host import Manager

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


REQUESTS_MAX = 5000
"""How many requests the leader works on at once; further nodes pull directly."""

_ANSWER_SECONDS = 4.0
_KEPT_SECONDS = 30.0
_DESCRIBE_SECONDS = 5.0


class _Resolved(NamedTuple):
    """A registry's answer: the digest, the manifest if it came along, and what to record."""

    name: Reference
    manifest: bytes | None
    admission: Admission


class ImageCache:
    """Serves the requests of all nodes while this manager leads."""

    def __init__(self, files: StoredFiles, clock: Clock) -> None:
        """Keep images in `files`."""
        self._files = files
        self._clock = clock
        self._received = Received()
        self._requests: dict[CacheRequest, asyncio.Task[CacheAnswer]] = {}
        self._fills: dict[tuple[str, str], asyncio.Task[ClusterImage | SwarmError]] = {}
        self._questions: dict[tuple[object, ...], asyncio.Task[_Resolved | SwarmError]] = {}
        self._turns: WeakValueDictionary[tuple[object, ...], asyncio.Lock] = WeakValueDictionary()
        self._shared: set[asyncio.Task[object]] = set()

    async def close(self) -> None:
        """End all work; nodes then ask the next leader."""
        tasks = [*self._requests.values(), *self._shared]
        self._requests.clear()
        self._questions.clear()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def answer(self, request: CacheRequest) -> CacheAnswer:
        """Begin a request or go on with it; return after a few seconds, with or without a result.

        Raises:
            NotLeaderError: this manager does not lead.
        """
        if not self._files.manager().store.term:
            raise NotLeaderError
        task = self._requests.get(request)
        if task is None and len(self._requests) >= REQUESTS_MAX:
            return CacheAnswer(error=f"the cache is working on {REQUESTS_MAX} requests")
        if task is None:
            task = self._requests[request] = asyncio.create_task(self.serve(request))
            later = asyncio.get_running_loop().call_later
            task.add_done_callback(
                lambda _: later(_KEPT_SECONDS, self._requests.pop, request, None)
            )
        await asyncio.wait([task], timeout=_ANSWER_SECONDS)
        if not task.done():
            return CacheAnswer()
        self._requests.pop(request, None)
        if task.cancelled() or not self._files.manager().store.term:
            raise NotLeaderError
        return task.result()

    async def serve(self, request: CacheRequest) -> CacheAnswer:
        """Have the image of a request in the store."""
        try:
            name, files = await self._serve(self._files.manager(), request)
        except SwarmError as error:
            log.info("image_not_cached", image=request.reference, reason=error.message)
            return CacheAnswer(error=error.message)
        return CacheAnswer(digest=name.digest, files=files)

    async def _serve(
        self, manager: Manager, request: CacheRequest
    ) -> tuple[Reference, ClusterImage]:
        reference, view = parse_tagged(request.reference), manager.store.view()
        if not rules.takes(view, reference.domain):
            raise PreconditionError(f"the cache does not take images of {reference.domain}")
        entry = rules.fallback(view, reference, request)
        try:
            resolved = await self._resolve(manager, request, has_fallback=entry is not None)
        except UnavailableError as error:
            if entry is None:
                raise
            log.info("cached_image_used", image=request.reference, reason=error.message)
        else:
            return resolved.name, await self._fetch(manager, request, resolved)
        name = reference.with_digest(entry.digest)
        key = await self._key(Fill(manager, self._files, self._received, name, None), request)
        files = rules.part_of(manager.store.view(), entry, key)
        if files is None:
            raise UnavailableError(f"the cache lacks {name.familiar} for {request.platform}")
        await self._note(manager, name, Admission())
        return name, files

    async def _key(self, fill: Fill, request: CacheRequest) -> str:
        """Return the part of an image that a request needs."""
        if not request.platform:
            return ""
        system, _, rest = request.platform.partition("/")
        architecture, _, variant = rest.partition("/")
        return await fill.choose(ImagePlatform(system, architecture, variant))

    # --- the registry's word ---

    async def _resolve(
        self, manager: Manager, request: CacheRequest, *, has_fallback: bool
    ) -> _Resolved:
        """Ask the registry. Equal requests that arrive during a question share the next one."""
        seconds = _DESCRIBE_SECONDS if not request.platform else None
        seconds = CONNECT_SECONDS if has_fallback or request.is_check else seconds
        key = (request.reference, request.auth, request.access.has_host_access, seconds)

        async def ask() -> _Resolved:
            async with self._turns.setdefault(key, asyncio.Lock()):
                self._questions.pop(key, None)  # Whoever comes now may have moved the tag since.
                return await self._ask_registry(manager, request, seconds)

        if key not in self._questions:
            self._questions[key] = self._started(ask)
        resolved = _result(await asyncio.shield(self._questions[key]))
        collection = request.access.collection if request.platform else ""
        admission = msgspec.structs.replace(resolved.admission, collection=collection)
        return resolved._replace(admission=admission)

    async def _ask_registry(
        self, manager: Manager, request: CacheRequest, seconds: float | None
    ) -> _Resolved:
        reference, access = parse_tagged(request.reference), request.access
        limits = None if seconds is None else sources.quick_limits(seconds)
        is_anonymous = request.auth is None and not await sources.has_own_credentials(access)
        try:
            async with _registry(reference, request.auth, access.has_host_access) as registry:
                digest, manifest = await registry.resolve(limits)
        except DeniedError:
            entry = rules.find_entry(manager.store.view(), reference)
            if is_anonymous and entry is not None:
                name = reference.with_digest(entry.digest)
                await self._note(manager, name, Admission(is_public=False))
            raise
        name, view = reference.with_digest(digest), manager.store.view()
        entry = view.table(CachedImage).get(name.full())
        is_public = True if is_anonymous else None
        if not is_anonymous and (not entry or rules.is_use_due(view, entry, self._clock.wall())):
            is_public = await _is_public(name)
        tag = "" if reference.digest else reference.tag
        return _Resolved(name, manifest, Admission(tag=tag, is_public=is_public))

    async def _note(self, manager: Manager, name: Reference, admission: Admission) -> None:
        view = manager.store.view()
        entry = view.table(CachedImage).get(name.full())
        if entry and rules.admitted(view, entry, admission, self._clock.wall()) != entry:
            await manager.store.update(lambda tx: rules.record(tx, name, admission))

    # --- downloads ---

    async def _fetch(
        self, manager: Manager, request: CacheRequest, resolved: _Resolved
    ) -> ClusterImage:
        name, admission = resolved.name, resolved.admission
        files = await self._part(manager, request, resolved, "")
        await self._note(manager, name, admission)
        if not request.platform:
            return files
        async with _registry(name, request.auth, request.access.has_host_access) as registry:
            key = await self._key(
                Fill(manager, self._files, self._received, name, registry), request
            )
        # The tag may move during a long download, so it is not recorded again.
        untagged = resolved._replace(admission=msgspec.structs.replace(admission, tag=""))
        return await self._part(manager, request, untagged, key)

    async def _part(
        self, manager: Manager, request: CacheRequest, resolved: _Resolved, key: str
    ) -> ClusterImage:
        view, shared = manager.store.view(), (resolved.name.full(), key)
        files = rules.part_of(view, view.table(CachedImage).get(shared[0]), key)
        if files is not None:
            return files
        if shared not in self._fills:
            self._fills[shared] = self._started(
                partial(self._fill, manager, request, resolved, key)
            )
            self._fills[shared].add_done_callback(lambda _: self._fills.pop(shared))
        return _result(await asyncio.shield(self._fills[shared]))

    async def _fill(
        self, manager: Manager, request: CacheRequest, resolved: _Resolved, key: str
    ) -> ClusterImage:
        name, admission = resolved.name, resolved.admission
        entry = manager.store.view().table(CachedImage).get(name.full())
        is_public = bool(admission.is_public if entry is None else entry.is_public)
        async with _registry(name, request.auth, request.access.has_host_access) as registry:
            fill = Fill(manager, self._files, self._received, name, registry)
            if resolved.manifest is not None:
                fill.documents[name.digest] = resolved.manifest
            if key:
                await self._key(fill, request)  # The part includes the indexes that lead to it.
            row = await fill.store(key, is_public=is_public)
        await manager.store.update(lambda tx: rules.record(tx, name, admission, (key, row.id)))
        log.info("image_cached", image=name.familiar, part=key, size_bytes=row.size_bytes)
        return row

    def _started[T](self, work: Callable[[], Awaitable[T]]) -> asyncio.Task[T | SwarmError]:
        """Start work that several requests share, and that goes on without them."""

        async def outcome() -> T | SwarmError:
            try:
                return await work()
            except SwarmError as error:
                return error

        task = asyncio.create_task(outcome())
        self._shared.add(task)
        task.add_done_callback(self._shared.discard)
        return task


def _result[T](outcome: T | SwarmError) -> T:
    if isinstance(outcome, SwarmError):
        raise copy_error(outcome)
    return outcome


@contextlib.asynccontextmanager
async def _registry(
    reference: Reference,
    auth: RegistryAuth | None,
    has_host_access: bool,  # noqa: FBT001 -- a field
) -> AsyncIterator[RepositoryClient]:
    limits = sources.transfer_limits()
    async with sources.open_repository(
        reference, auth, limits, has_host_access=has_host_access
    ) as repository:
        if not isinstance(repository, RepositoryClient):
            raise PreconditionError("the cache cannot use a SOCKS proxy")
        yield repository


async def _is_public(name: Reference) -> bool:
    """Tell whether a registry admits a user without credentials to an image."""
    try:
        async with _registry(name, None, False) as registry:
            await registry.resolve(sources.quick_limits(_DESCRIBE_SECONDS))
    except SwarmError as error:
        log.debug("cached_image_is_private", image=name.familiar, reason=error.message)
        return False
    return True

"""The builder that the transports call: plans a build, runs it, and cleans up after it."""

from __future__ import annotations

import asyncio
import itertools
import os
import re
from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import partial
from typing import Any

from proto.access.collections import ROOT, is_within_any
from proto.access.imageaccess import FULL_ACCESS, ImageAccess
from proto.clock import Clock
from proto.containers.ulimits import check_ulimit
from proto.errors import InvalidError
from proto.ids import ImageID
from proto.images import references
from proto.system.fairslots import FairSlots
from proto.system.linux import trim_heap
from proto.text import quoted
from proto.validation.texts import check_extra_host
from worker.build import allowlist, imageconfig, messages, plan
from worker.build.api import (
    BuildInputs,
    BuildRequest,
    BuildResult,
    BuildWarning,
    CacheRecord,
    CacheSource,
    Progress,
    RootExport,
    SourceCheck,
)
from worker.build.cache import keys
from worker.build.cache.entries import prune_filter
from worker.build.cache.store import CacheStore
from worker.build.cache.upkeep import Upkeep
from worker.build.channel import HostChannel
from worker.build.diskwatch import DiskWatch
from worker.build.dockerfile.parser import parse
from worker.build.dockerfile.planner import plan_build
from worker.build.settings import BuilderSettings
from worker.build.steps.export import export_image
from worker.build.steps.session import Services, Session
from worker.build.steps.sources import find_image
from worker.build.steps.stages import Stages
from worker.build.workdir import remove_with_mounts
from worker.images.addresses import needs_host_access
from worker.images.formats.config import host_platform, parse_platform
from worker.images.work import to_the_end

RUNNING_STEPS_MAX = 32
"""The commands that run at once on a node, in all builds together; one team has at most half."""
_NOT_TEXT = re.compile("[\0\ud800-\udfff]")
_NETWORKS = ("default", "none", "host")


class LocalBuilder:
    """Builds images on this node; see `worker.build.api.Builder`."""

    def __init__(self, settings: BuilderSettings, host: HostChannel, clock: Clock) -> None:
        """Open the cache. This blocks."""
        self._settings = settings
        self._clock = clock
        self._cache = CacheStore(settings.cache_dir, clock)
        self._upkeep = Upkeep(self._cache, settings.limits)
        self._services = Services(
            host=host,
            cache=self._cache,
            disk=DiskWatch(settings.cache_dir, settings.limits.step_bytes, self._upkeep.trim),
            platform=host_platform(os.uname().machine),
            hashes={},
            run_slots=FairSlots(RUNNING_STEPS_MAX),
        )
        self._numbers = itertools.count(1)
        self._builds: set[asyncio.Task[Any]] = set()
        self._chores: set[asyncio.Task[None]] = set()

    def add_cache_source(self, source: CacheSource) -> None:
        """Include other files in the cache's listing, pruning and size limit."""
        self._upkeep.sources.append(source)

    def check_disk(self, extra_bytes: int = 0) -> None:
        """Refuse to write into the disk's reserve."""
        self._services.disk.check(extra_bytes)

    async def close(self) -> None:
        """Cancel all builds, and store the cache's index."""
        for build in self._builds:
            build.cancel()
        await asyncio.gather(*self._builds, return_exceptions=True)
        await asyncio.gather(*self._chores)

    async def build(
        self,
        request: BuildRequest,
        inputs: BuildInputs,
        progress: Progress,
        *,
        export: RootExport | None = None,
        keeps_image: bool = False,
        check_source: SourceCheck | None = None,
    ) -> BuildResult:
        """Build, tag and publish an image; see `worker.build.api.Builder`."""
        _check(request)
        number = next(self._numbers)
        directory = self._settings.work_dir / str(number)
        session = Session(self._services, number, directory, (request, inputs, progress))
        run = partial(self._run, session, export, check_source, keeps_image=keeps_image)
        task = asyncio.create_task(self._build(session, run))
        self._builds.add(task)
        task.add_done_callback(self._builds.discard)
        return await task

    async def _build(
        self, session: Session, run: Callable[[], Coroutine[Any, Any, BuildResult]]
    ) -> BuildResult:
        try:
            with session.file_errors():
                session.directory.mkdir(mode=0o700)
            result = await run()
        except BaseException:
            await to_the_end(self._end(session, has_failed=True))
            raise
        await to_the_end(self._end(session, has_failed=False))
        return result

    async def _end(self, session: Session, *, has_failed: bool) -> None:
        """Clean up. The client of a successful build need not wait for that."""
        await session.close()
        release = self._begin(self._release(session))
        _ = self._begin(self._maintain(release))
        if has_failed:
            await release

    def _begin(self, chore: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(chore)
        self._chores.add(task)
        task.add_done_callback(self._chores.discard)
        return task

    async def _release(self, session: Session) -> None:
        await session.host.release(messages.EndBuild(build=session.number))
        await asyncio.to_thread(remove_with_mounts, session.directory)

    async def _maintain(self, release: asyncio.Task[None]) -> None:
        await asyncio.wait({release})
        await self._upkeep.trim()
        await self._cache.save()
        trim_heap()

    async def _run(
        self,
        session: Session,
        export: RootExport | None,
        check_source: SourceCheck | None,
        *,
        keeps_image: bool,
    ) -> BuildResult:
        request = session.request
        epoch = imageconfig.source_date_epoch(request.build_args)
        begin = messages.BeginBuild(build=session.number, access=request.access, tags=request.tags)
        await session.host.call(begin, None)
        whole = await self._plan(session, check_source)
        if check_source is not None:
            await _check_sources(session, whole, check_source)
        if not request.access.has_host_access:
            _check_steps(session, whole)
        for text in whole.warnings:
            session.progress(BuildWarning(text=text))
        stages = Stages(session, whole)
        result = await stages.build()
        if export is not None:
            target = plan.StageSource(index=whole.stages[-1].index)
            with session.reported("exporting files"):
                async with stages.sources.mounted(target) as root:
                    await export(root)
            if not keeps_image:
                return BuildResult(image_id=ImageID(""))
        with session.reported("exporting to image") as report:
            image = await export_image(session, stages, result, epoch)
            lines = [f"writing image {image.id}", *(f"naming to {tag}" for tag in request.tags)]
            session.notes_to(report)("".join(f"{line}\n" for line in lines))
        digest = image.digest
        for tag in request.tags if request.push else ():
            digest = await _push(session, tag)
        published = messages.Published()
        if request.tags and not request.local:
            call = messages.Publish(build=session.number, tags=request.tags)
            published = await session.host.call(call, messages.Published)
        return BuildResult(
            image_id=image.id,
            digest=digest if request.push else published.digest or digest,
            tags=request.tags,
            published=bool(published.digest),
            note=published.note,
            refusal=published.refusal,
        )

    async def _plan(self, session: Session, check_source: SourceCheck | None) -> plan.Plan:
        request, own = session.request, self._services.platform
        options = plan.PlanOptions(
            platform=parse_platform(request.platform, own),
            build_platform=own,
            target=request.target,
            build_args=request.build_args,
            labels=request.labels,
            contexts=request.contexts,
        )
        dockerfile = await asyncio.to_thread(parse, request.dockerfile, request.dockerfile_name)
        configs: dict[plan.ImageSource, bytes] = {}

        async def resolve(source: plan.ImageSource, location: plan.Location) -> None:
            with session.located(location):
                if check_source is not None:
                    await check_source(source)
                configs[source] = (await find_image(session, source)).config

        while True:
            found = await asyncio.to_thread(plan_build, dockerfile, options, configs)
            if isinstance(found, plan.Plan):
                return found
            await asyncio.gather(*itertools.starmap(resolve, found.images.items()))

    async def mark_published(self, result: BuildResult, access: ImageAccess = FULL_ACCESS) -> None:
        """Note that another node has entered a build's tags into the cluster's store."""
        host, number = self._services.host, next(self._numbers)
        try:
            await host.call(messages.BeginBuild(build=number, access=access), None)
            call = messages.MarkPublished(build=number, tags=result.tags, image_id=result.image_id)
            await host.call(call, None)
        finally:
            await host.release(messages.EndBuild(build=number))

    async def cache_records(self, subtrees: Sequence[str] = (ROOT,)) -> list[CacheRecord]:
        """List the build cache of some collections."""
        await asyncio.gather(*map(asyncio.shield, self._chores))
        host, number = self._services.host, next(self._numbers)
        diff_ids = tuple(
            diff_id for entry in self._cache.entries.values() for diff_id in entry.diff_ids
        )
        try:
            call = messages.LeaseLayers(build=number, diff_ids=diff_ids)
            in_images = await host.call(call, dict[str, str])
        finally:
            await host.release(messages.EndBuild(build=number))
        records = await self._upkeep.records(in_images)
        return [record for record in records if is_within_any(record.scope, subtrees)]

    async def prune(
        self,
        *,
        everything: bool,
        keep_bytes: int,
        filters: Mapping[str, Sequence[str]],
        subtrees: Sequence[str] = (ROOT,),
    ) -> list[CacheRecord]:
        """Remove entries of the build cache, and return them."""
        wanted = prune_filter(filters, self._clock.wall(), everything=everything)
        return await self._upkeep.prune(await self.cache_records(subtrees), wanted, keep_bytes)


async def _push(session: Session, tag: str) -> str:
    with session.reported(f"pushing {tag}") as report:
        auth = await session.inputs.credentials(references.parse_tagged(tag).domain)
        call = messages.PushImage(build=session.number, tag=tag, auth=auth)
        digest: str = await session.host.call(call, str, session.notes_to(report))
        return digest


async def _check_sources(session: Session, whole: plan.Plan, check: SourceCheck) -> None:
    """Check the base of each stage, and all that its steps read."""
    for stage in whole.stages:
        with session.located(stage.location):
            await check(stage.base)
        for step in stage.steps:
            for source, _ in () if step.operation is None else keys.sources_of(step.operation):
                with session.located(step.location):
                    await check(source)


def _check_steps(session: Session, whole: plan.Plan) -> None:
    """Deny a plan with a step that needs `host.access`."""
    for step in (step for stage in whole.stages for step in stage.steps):
        if step.operation is not None and (found := allowlist.host_options(step.operation)):
            with session.located(step.location):
                raise needs_host_access(", ".join(found))


def _check(request: BuildRequest) -> None:
    """Refuse invalid options before any work is done."""
    _check_text("build argument", request.build_args)
    _check_text("label", request.labels)
    for tag in request.tags:
        if references.parse_new_name(tag).digest:
            raise InvalidError(f"invalid tag {quoted(tag)}: a tag cannot contain a digest")
    if request.push and not request.tags:
        raise InvalidError("a tag is needed to push an image")
    if request.network not in _NETWORKS:
        raise InvalidError(
            f"network mode {quoted(request.network)} is not supported for builds: use "
            + ", ".join(_NETWORKS)
        )
    if "," in request.platform:
        raise InvalidError(
            f"cannot build for {quoted(request.platform)}: an image has one platform, so build "
            "each under a tag of its own"
        )
    if request.shm_size_bytes < 0:
        raise InvalidError("the size of /dev/shm cannot be negative")
    for host in request.extra_hosts:
        check_extra_host(host)
    for limit in request.ulimits:
        check_ulimit(*limit)


def _check_text(kind: str, values: Mapping[str, str]) -> None:
    for name, value in values.items():
        if _NOT_TEXT.search(name + value):
            raise InvalidError(f"the {kind} {quoted(name)} is not UTF-8 text without NUL")

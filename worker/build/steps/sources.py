"""Provides the sources of a build's steps, each once: images, stages, contexts and downloads."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import assert_never

from proto.errors import InvalidError, SwarmError, make_error
from proto.images import references
from worker.build import messages, plan
from worker.build.api import BuildWarning
from worker.build.cache import keys
from worker.build.files import overlay, scan
from worker.build.files.paths import ROOT
from worker.build.files.scan import Scan, Selection
from worker.build.messages import BaseImage
from worker.build.steps.session import Session
from worker.build.steps.snapshots import Snapshot, directories_of, snapshot_of
from worker.diskspace import spare_bytes
from worker.images.work import to_the_end
from worker.runtime.mounts import rootfs

Layered = plan.Scratch | plan.ImageSource | plan.StageSource
"""The sources that are stacks of layers, and whose files keep their owners."""
Plain = plan.ContextSource | plan.GitSource | plan.UrlSource | plan.InlineSource


async def find_image(session: Session, source: plan.ImageSource) -> BaseImage:
    """Lease an image: that of this node, of the cluster's store, or of its registry."""

    async def find() -> BaseImage:
        reference, number = source.reference, session.number
        call = messages.FindImage(
            build=number,
            reference=reference,
            platform=source.platform,
            skip_local=session.request.pull,
            granted=await session.inputs.stored_image(reference),
        )
        image: BaseImage | None = await session.host.call(call, BaseImage | None)
        if image is not None:
            if image.hides_stored:
                text = (
                    f"using this node's {reference}, although the cluster's image store has "
                    "another image of that name; remove the node's to use that one"
                )
                session.progress(BuildWarning(text=text))
            return image
        with session.reported(f"pull {reference}") as report:
            auth = await session.inputs.credentials(references.parse_tagged(reference).domain)
            pull = messages.PullImage(
                build=number, reference=reference, platform=source.platform, auth=auth
            )
            try:
                work = session.host.call(pull, BaseImage, session.notes_to(report))
                pulled: BaseImage = await session.disk.guard(work)
            except SwarmError as error:
                message = f"cannot pull {reference} for {source.platform}: {error.message}"
                raise make_error(type(error), message, {}) from error
            return pulled

    return await session.once(source, find)


class Sources:
    """The sources of one plan."""

    def __init__(
        self, session: Session, whole: plan.Plan, stage: Callable[[int], Awaitable[Snapshot]]
    ) -> None:
        """Begin with nothing fetched; `stage` builds the stage with an index."""
        self._session = session
        self._plan = whole
        self._stage = stage

    async def snapshot(self, source: Layered) -> Snapshot:
        """Return the file system of an image or a stage."""
        if isinstance(source, plan.StageSource):
            return await self._stage(source.index)
        if isinstance(source, plan.ImageSource):
            return snapshot_of(await find_image(self._session, source))
        return Snapshot()

    async def directory(self, source: Plain) -> Path:
        """Return the directory of a source that is no stack of layers."""
        return await self._session.once(source, lambda: self._fetch(source))

    async def layers(self, source: plan.Source) -> list[str]:
        """Return the lower directories of a mount that shows a source."""
        if isinstance(source, Layered):
            return await directories_of(self._session, await self.snapshot(source))
        return [str(await self.directory(source))]

    @contextlib.asynccontextmanager
    async def mounted(
        self, source: plan.Source, *, is_writable: bool = False
    ) -> AsyncIterator[Path]:
        """Provide the root of a source. What is written to a writable one is discarded."""
        if not is_writable and not isinstance(source, Layered):
            yield await self.directory(source)
            return
        layers, session = await self.layers(source), self._session
        async with session.temporary() as place:
            try:
                yield await session.in_thread(lambda _: overlay.mount(layers, place))
            finally:
                await to_the_end(session.in_thread(lambda _: rootfs.unmount(place)))

    async def scan(self, source: plan.Source, selection: Selection) -> Scan:
        """Return the files that an argument selects."""

        async def work() -> Scan:
            is_context = isinstance(source, plan.ContextSource)
            own = self._session.services.hashes if is_context else {}
            hashes = None if isinstance(source, Layered) else own
            async with self.mounted(source) as directory:
                with overlay.opened(directory) as root:
                    try:
                        return await self._session.in_thread(
                            lambda stop: scan.scan(root, selection, hashes, stop)
                        )
                    except InvalidError as error:
                        raise InvalidError(f"{error.message} in {self._name(source)}") from error

        return await self._session.once((source, selection), work)

    async def content(self, source: plan.Source, selection: Selection) -> str:
        """Return the digest of the selected files; that of a fixed source is computed only once."""
        if isinstance(source, Layered):
            identity: object = (await self.snapshot(source)).id
            if selection.is_literal and scan.clean(selection.path) == ROOT:
                return keys.digest(identity)
        elif isinstance(source, plan.UrlSource) and source.checksum:
            identity = source
        else:
            return (await self.scan(source, selection)).digest
        cache, memo = (
            self._session.cache,
            keys.digest(self._session.request.scope, identity, selection),
        )
        digest = cache.recall(memo) or (await self.scan(source, selection)).digest
        cache.remember(memo, digest)
        return digest

    def _name(self, source: plan.Source) -> str:
        match source:
            case plan.ContextSource(name=""):
                return "the build context; check the path and .dockerignore"
            case plan.ContextSource():
                return f"the context {source.name}"
            case plan.StageSource():
                stage = next(stage for stage in self._plan.stages if stage.index == source.index)
                return f"the stage {stage.name or stage.index}"
            case plan.ImageSource():
                return f"the image {source.reference}"
            case _:
                return "the source"

    async def _fetch(self, source: Plain) -> Path:
        session = self._session
        if isinstance(source, plan.ContextSource):
            return await session.inputs.context(source.name, self._paths_in(source))
        directory = session.new_directory()
        directory.chmod(0o755)
        match source:
            case plan.InlineSource():
                file = directory / Path(source.filename).name
                file.write_bytes(source.content.encode("utf-8", "surrogateescape"))
                file.chmod(source.mode)
            case plan.UrlSource():
                from worker.build.remote import download  # noqa: PLC0415 -- few builds need it

                room = max(spare_bytes(directory), 0)
                work = download(
                    source,
                    directory,
                    bytes_max=room,
                    has_host_access=session.request.access.has_host_access,
                )
                await session.disk.guard(work, written=directory)
            case plan.GitSource():
                await session.disk.guard(self._checkout(source, directory), written=directory)
            case _:
                assert_never(source)
        return directory

    async def _checkout(self, source: plan.GitSource, directory: Path) -> None:
        from worker.build import remote  # noqa: PLC0415 -- few builds need it

        inputs, access = self._session.inputs, self._session.request.access
        checkout = partial(remote.checkout, has_host_access=access.has_host_access)
        if source.remote.startswith(("http://", "https://")):
            await checkout(source, directory, token=await remote.git_token(source, inputs.secret))
        else:
            async with inputs.ssh_agent("default") as agent:
                await checkout(source, directory, ssh_socket=agent)

    def _paths_in(self, context: plan.ContextSource) -> list[str] | None:
        """Return the paths and patterns that the plan reads of a context; None for all."""
        if any(stage.base == context for stage in self._plan.stages):
            return None
        paths = {
            scan.clean(path)
            for stage in self._plan.stages
            for step in stage.steps
            if step.operation is not None
            for source, path in keys.sources_of(step.operation)
            if source == context
        }
        return None if ROOT in paths else sorted(paths)


def selections_of(operation: plan.Operation) -> list[tuple[plan.Source, Selection]]:
    """Return what an operation reads, in the order of its arguments."""
    if isinstance(operation, plan.Copy):
        parents, exclude = operation.parents, operation.exclude
        return [
            (item.source, Selection(item.path, parents, exclude))
            if isinstance(item.source, Layered | plan.ContextSource | plan.GitSource)
            else (item.source, Selection(item.path, is_literal=True))
            for item in operation.items
        ]
    return [
        (source, Selection(path, is_literal=True)) for source, path in keys.sources_of(operation)
    ]

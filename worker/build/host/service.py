"""Answers the calls of the builder process, with the daemon's images, runtime and networks."""

from __future__ import annotations

from typing import assert_never

import msgspec
import structlog

from proto.access.imageaccess import ImageAccess
from proto.errors import NotFoundError, SwarmError, with_message
from proto.images.references import parse_reference
from worker.build import messages
from worker.build.channel import Notify
from worker.build.daemon import Daemon, refusal_of
from worker.build.host.images import BuildImages
from worker.build.host.steps import StepContainers
from worker.build.messages import BaseImage, Published
from worker.images.api import Image, ProgressMessage
from worker.images.content import ProgressSink
from worker.images.formats.config import ImagePlatform, parse_platform
from worker.images.store import ImageStore
from worker.images.work import to_the_end
from worker.standalone.containers import StandaloneContainers

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class _Build(msgspec.Struct, frozen=True):
    """What a build holds in the daemon."""

    images: BuildImages
    steps: StepContainers


class HostService:
    """The daemon's side of all builds of one builder process."""

    def __init__(self, daemon: Daemon, standalone: StandaloneContainers) -> None:
        """Begin without builds."""
        self._daemon = daemon
        self._standalone = standalone
        self._builds: dict[int, _Build] = {}

    async def close(self) -> None:
        """End all builds, after their process has gone."""
        for number in list(self._builds):
            await self._end(number)

    async def handle(self, call: messages.Call, notify: Notify) -> object:  # noqa: C901, PLR0911, PLR0912 -- a table
        """Carry out a call."""
        build = self._build(call.build)
        store = build.images.store
        own = store.within(store.content.access.only_own())
        match call:
            case messages.BeginBuild():
                build.images.begin(call.access, call.tags)
                return None
            case messages.FindImage():
                return await self._find(build, call)
            case messages.PullImage():
                image = await _pull(store, call, notify)
                own.check_platform(image.id, call.platform)
                return await build.images.lease(image)
            case messages.LeaseLayers():
                return await build.images.lease_layers(call.diff_ids)
            case messages.CreateStep():
                return await build.steps.create(call, store.content.access)
            case messages.RunStep():
                return await build.steps.run(call.container_id)
            case messages.RemoveStep():
                await build.steps.remove(call.container_id)
                return None
            case messages.AddLayer():
                return await build.images.add_layer(call.layer)
            case messages.AddImage():
                return await build.images.add_image(call.config, call.tags, is_local=call.is_local)
            case messages.PushImage():
                pushed = await own.push(call.tag, auth=call.auth, progress=_lines(notify))
                return pushed.digest
            case messages.Publish():
                return await self._publish(call.tags, own.content.access)
            case messages.MarkPublished():
                await own.mark_published(call.tags, call.image_id)
                return None
            case messages.EndBuild():
                await to_the_end(self._end(call.build))
                return None
            case _:
                assert_never(call)

    def _build(self, number: int) -> _Build:
        if number not in self._builds:
            steps = StepContainers(self._standalone, self._daemon.settings.steps_cgroup)
            self._builds[number] = _Build(BuildImages(self._daemon.images), steps)
        return self._builds[number]

    async def _end(self, number: int) -> None:
        build = self._builds.pop(number)
        for close in (build.steps.close, build.images.close):
            try:
                await close()
            except SwarmError as error:
                log.warning("build_not_cleaned_up", error=error.message)

    async def _find(self, build: _Build, call: messages.FindImage) -> BaseImage | None:
        images, daemon = build.images, self._daemon
        own = None if call.skip_local else images.find(call.reference, call.platform)
        digest = call.granted.partition("@")[2]
        if not digest and daemon.digest_of is not None:
            digest = await daemon.digest_of(call.reference, images.store.content.access)
        is_other = bool(digest) and (own is None or not await images.has_digest(own, digest))
        if is_other and (own is None or images.is_published(call.reference)):
            fetch = daemon.fetch_granted if call.granted else daemon.fetch
            pinned = parse_reference(call.reference).with_digest(digest).familiar
            fetched = None if fetch is None else await fetch(pinned)
            if fetched and (stored := images.fetched(fetched, call.platform)):
                found = await images.lease(stored)
                return msgspec.structs.replace(found, origin="the cluster's image store")
        if own is None:
            return None
        found = await images.lease(own)
        return msgspec.structs.replace(found, origin="this node", hides_stored=is_other)

    async def _publish(self, tags: tuple[str, ...], access: ImageAccess) -> Published:
        if self._daemon.publish is None:
            return Published()
        outcomes = await self._daemon.publish(tags, access)
        is_complete = bool(outcomes) and all(outcome.digest for outcome in outcomes)
        return Published(
            digest=outcomes[0].digest if is_complete else "",
            note="\n".join(outcome.message for outcome in outcomes if outcome.message),
            refusal=refusal_of(outcomes),
        )


async def _pull(store: ImageStore, call: messages.PullImage, notify: Notify) -> Image:
    """Pull a base image. An error also says if the node has it for another platform."""
    try:
        return await store.pull(
            call.reference, auth=call.auth, platform=call.platform, progress=_lines(notify)
        )
    except SwarmError as error:
        try:
            image = store.resolve(call.reference)
        except NotFoundError:
            raise error from None
        found = ImagePlatform(image.os, image.architecture, image.variant)
        if parse_platform(call.platform, found).runs(found):
            raise
        message = f"this node has the image only for {found}, and: {error.message}"
        raise with_message(error, message) from error


def _lines(notify: Notify) -> ProgressSink:
    """Return a sink that tells each status of a layer once, without the counts of bytes."""
    told: dict[str, str] = {}

    def tell(message: ProgressMessage) -> None:
        if told.get(message.id) != message.status:
            told[message.id] = message.status
            notify(f"{message.id}: {message.status}\n" if message.id else f"{message.status}\n")

    return tell

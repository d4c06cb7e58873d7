"""Reads the `VOLUME`s of the images of new services, to warn of those below a named mount."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path

import structlog
from aiohttp import web

from engine.http.requests import backend_of, image_backend_of, registry_auth
from engine.images.imageaccess import images_with, reading_access
from manager.control.images.access import USE
from manager.control.specs.image_pinning import find_image, images_in
from proto.access.imageaccess import ImageAccess
from proto.errors import NotFoundError, SwarmError, reason_of
from proto.images.references import Reference, parse_reference
from proto.objects import ServiceSpec
from proto.volumes.shadowing import describe_shadowing
from worker.images.formats.config import digest_of, parse_config
from worker.images.formats.manifests import checked_digest, choose_platform, parse_manifest

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

READ_SECONDS_MAX = 5.0
"""How long a change waits for the configurations of its images."""


async def warn_of_image_volumes(request: web.Request, specs: Sequence[ServiceSpec]) -> list[str]:
    """Return the warnings for some specs. An image that cannot be read in time has none."""
    found: dict[str, Sequence[str]] = {}

    async def read(name: str) -> None:
        try:
            async with asyncio.timeout(READ_SECONDS_MAX):
                found[name] = await _read_volumes(request, name, reading_access(request, USE))
        except (SwarmError, OSError) as error:
            log.info("image_volumes_not_read", image=name, reason=reason_of(error))

    await asyncio.gather(*map(read, sorted({spec.task.container.image for spec in specs})))
    return [
        f"service {spec.name}: {text}"
        for spec in specs
        for container in [spec.task.container]
        for text in describe_shadowing(container.mounts, found.get(container.image, ()))
    ]


async def _read_volumes(request: web.Request, name: str, access: ImageAccess) -> Sequence[str]:
    """Ask a registry only for an image that the client has just resolved there."""
    view = backend_of(request).control().view()
    if (stored := find_image(view, name, access)) is not None:
        for image in images_in(view, stored)[:1]:
            path = Path(await image_backend_of(request).cluster_images.blob_path(image.image_id))
            return parse_config(await asyncio.to_thread(path.read_bytes), name).config.volumes
        return ()
    try:
        return images_with(request, access).resolve(name).config.volumes
    except NotFoundError:
        reference = parse_reference(name)
    return await _fetch_volumes(request, reference, access) if reference.digest else ()


async def _fetch_volumes(
    request: web.Request, reference: Reference, access: ImageAccess
) -> Sequence[str]:
    from worker.images.transfer import sources  # noqa: PLC0415 -- loaded on first use

    name, limits = reference.familiar, sources.quick_limits(READ_SECONDS_MAX)
    async with sources.open_repository(
        reference, registry_auth(request), limits, has_host_access=access.has_host_access
    ) as repository:
        data = await repository.manifest(reference)
        if entries := parse_manifest(data, name).manifests:
            entry = choose_platform(entries, image_backend_of(request).images.platform, name)
            data = await repository.manifest(reference.with_digest(checked_digest(entry, name)))
        if (config := parse_manifest(data, name).config) is None:
            return ()
        image = reference.with_digest(digest_of(data))
        config_data = await repository.config(image, checked_digest(config, name))
    return parse_config(config_data, name).config.volumes

"""The route /distribution: the digest and the platforms of an image in its registry or the store.

Clients ask for the digest when they create a service, so that all nodes run the same image. For an
image that exists only on this node the answer is an error at once, without asking a registry: the
client then goes on with a warning, and `service create` is not delayed.
"""

from __future__ import annotations

import asyncio
import hashlib
from typing import TYPE_CHECKING, Any

import structlog
from aiohttp import web

from engine.convert.common import Json, compact
from engine.gate.route import Route
from engine.gate.targets import (
    DAEMON,
)
from engine.http.requests import (
    FRESHNESS,
    backend_of,
    image_backend_of,
    json_response,
    registry_auth,
)
from engine.images.imageaccess import images_with, reading_access
from manager.control.images.access import USE
from manager.control.specs.image_pinning import find_image, images_in
from manager.store.images.copies import cached_registries
from manager.store.images.repositories import split_name
from proto.access.imageaccess import ImageAccess
from proto.errors import NotFoundError, SwarmError, UnavailableError, reason_of
from proto.images.imagecache import CacheRequest
from proto.images.references import Reference, has_host, parse_tagged
from proto.parsing.json_text import JsonError, decode_json
from proto.text import printable
from worker.images.formats.config import digest_of
from worker.images.formats.manifests import checked_digest, parse_manifest

if TYPE_CHECKING:
    from worker.images.transfer.sources import Source

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# Clients wait for the answer before they create a service. So a registry that cannot be reached is
# given up soon, and only one that responds gets more time.
CONNECT_SECONDS_MAX = 5.0
REGISTRY_SECONDS_MAX = 45.0

_INDEX_TYPE = "application/vnd.oci.image.index.v1+json"
_MANIFEST_TYPE = "application/vnd.oci.image.manifest.v1+json"


async def inspect(request: web.Request) -> web.StreamResponse:
    """Ask the registry for an image's digest and platforms."""
    return json_response(await described_image(request, request.match_info["name"]))


async def described_image(request: web.Request, name: str) -> Json:
    """Return an image's digest and platforms, as far as the caller may reach its registry."""
    reference = parse_tagged(name)
    access = reading_access(request, USE)
    if (stored := await _in_store(request, name, access)) is not None:
        return stored
    from worker.images.transfer import sources  # noqa: PLC0415 -- loaded on first use

    _refuse_local(request, reference, access)
    auth, limits = registry_auth(request), sources.quick_limits(CONNECT_SECONDS_MAX)
    if (cached := await _in_cache(request, reference, access)) is not None:
        return cached
    try:
        async with (
            asyncio.timeout(REGISTRY_SECONDS_MAX),
            sources.open_repository(
                reference, auth, limits, has_host_access=access.has_host_access
            ) as repository,
        ):
            return await _described(repository, reference)
    except TimeoutError:
        raise UnavailableError(
            f"the registry {reference.domain} did not respond within {REGISTRY_SECONDS_MAX:.0f} s"
        ) from None


async def _described(repository: Source, reference: Reference) -> Json:
    manifest = await repository.manifest(reference)
    parsed = parse_manifest(manifest, reference.familiar)
    platforms = _platforms_of_index(manifest) if parsed.is_index else None
    if platforms is None and parsed.config is not None:
        digest = checked_digest(parsed.config, reference.familiar)
        image = reference.with_digest(digest_of(manifest))
        platforms = _platforms_of_config(await repository.config(image, digest))
    return distribution_to_json(manifest, platforms or [])


async def _in_cache(request: web.Request, reference: Reference, access: ImageAccess) -> Json | None:
    """Describe the image through the pull-through cache, which also works without its registry."""
    backend = image_backend_of(request)
    if not backend.is_manager or not cached_registries(backend.control().cluster.state()):
        return None
    cache = backend.images.pull_cache
    if cache is None or not cache.takes(reference.domain):
        return None
    from worker.images.transfer.sources import cached_repository  # noqa: PLC0415 -- loaded on first use

    wanted = CacheRequest(reference=reference.full(), auth=registry_auth(request), access=access)
    try:
        async with (
            asyncio.timeout(REGISTRY_SECONDS_MAX),
            backend.images.content.scratch() as scratch,
        ):
            return await _described(await cached_repository(cache, wanted, scratch), reference)
    except (SwarmError, TimeoutError) as error:
        log.info("cache_not_used", image=reference.familiar, reason=reason_of(error))
        return None


async def _in_store(request: web.Request, name: str, access: ImageAccess) -> Json | None:
    """Describe the image if the cluster's store has it.

    `LocalImageDiffers` is not in Docker's API. It says that this node has another image under that
    name, which the user may believe to be deploying.
    """
    backend = backend_of(request)
    if not backend.is_manager or split_name(backend.control().cluster.state(), name) is None:
        return None
    is_fresh = await request.app[FRESHNESS].is_fresh(backend)
    view = backend.control().cluster.state()
    if not is_fresh and len(view.images) and "@" not in name:
        # The client then sends the name alone, and the leader adds the digest.
        raise UnavailableError("this manager is behind the leader, so the tag may have moved")
    image = find_image(view, name, access)
    if image is None and has_host(name):
        message = f"{printable(name, 300)} is not in the cluster's registry, or you may not use it"
        raise NotFoundError("image", name, message)
    if image is None:
        return None
    images = images_in(view, image)
    try:
        differs = images_with(request, access).resolve(name).id not in {
            row.image_id for row in images
        }
    except NotFoundError:
        differs = False
    platforms = [
        compact({"architecture": row.architecture, "os": row.os, "variant": row.variant})
        for row in images
    ]
    descriptor = {"mediaType": image.media_type, "digest": image.id, "size": image.blobs[0].size}
    found: Json = {"Descriptor": descriptor, "Platforms": platforms}
    return found | ({"LocalImageDiffers": True} if differs else {})


def _refuse_local(request: web.Request, reference: Reference, access: ImageAccess) -> None:
    try:
        image = images_with(request, access).resolve(reference.familiar)
    except NotFoundError:
        return
    backend = backend_of(request)
    stored = backend.control().cluster.state().images if backend.is_manager else ()
    known = (name.partition("@") for name in image.repo_digests)
    # A digest from the cluster's store does not mean that a registry has the image.
    if not any(name == reference.familiar_name and d not in stored for name, _, d in known):
        raise NotFoundError(
            "image",
            reference.familiar,
            f"{reference.familiar} exists only on this node: it does not come from a registry",
        )


def _document(data: bytes) -> dict[str, Any]:
    try:
        return decode_json(data, dict[str, Any])
    except JsonError as error:
        raise UnavailableError(f"the registry sent a document that {error}") from None


def _platforms_of_index(manifest: bytes) -> list[Json] | None:
    """Return the platforms in an index; None if the document is the manifest of one image."""
    document = _document(manifest)
    if "manifests" not in document:
        return None
    platforms = [entry.get("platform") or {} for entry in document["manifests"]]
    return [
        _platform_to_json(platform)
        for platform in platforms
        # Attestations are in the index, too, as images for an unknown platform.
        if platform.get("os", "unknown") != "unknown"
    ]


def _platforms_of_config(config: bytes) -> list[Json]:
    document = {name.lower(): value for name, value in _document(config).items()}
    return [_platform_to_json(document)]


def _platform_to_json(document: dict[str, Any]) -> Json:
    names = ("architecture", "os", "os.version", "variant")
    return compact({name: document.get(name) for name in names})


def distribution_to_json(manifest: bytes, platforms: list[Json]) -> Json:
    """Return the JSON that describes an image in a registry."""
    document = _document(manifest)
    media_type = document.get("mediaType", "")
    if not media_type:
        media_type = _INDEX_TYPE if "manifests" in document else _MANIFEST_TYPE
    return {
        "Descriptor": {
            "mediaType": media_type,
            "digest": f"sha256:{hashlib.sha256(manifest).hexdigest()}",
            "size": len(manifest),
        },
        "Platforms": platforms,
    }


ROUTES = (Route("GET", "/distribution/{name:.+}/json", inspect, "registry.inspect", DAEMON),)

"""Applies the image policies to a standalone container.

Its image is on this node already, and the container is created from that very image. A signature
counts if it is for a manifest by which the image was pulled or pushed, or one in the cluster's
store with the same configuration. Docker's clients send credentials only with the pull, so the
signatures are read then, too, and kept in memory for a registry that refuses the later request.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol
from weakref import WeakKeyDictionary

import structlog
from aiohttp import web

from engine.http.requests import BACKEND, registry_auth
from engine.images.imageaccess import access_in
from engine.images.trust import reading
from engine.images.trust.hooks import inspector_of, with_review
from engine.images.trust.inspector import merged, verified
from engine.images.trust.reading import Found
from engine.interfaces.backend import Backend
from manager.scanning.sources import LocalImage, RemoteImage, Source, StoredImage
from manager.store import View
from manager.store.images.repositories import is_own_registry
from manager.trust.policies import policies_for
from manager.trust.queries import Answer, Query, SignatureQuery, Signers, unreadable
from manager.trust.review import Review, is_signed_in_store
from proto.errors import SwarmError, reason_of
from proto.images.references import Reference, parse_reference, registry_of
from worker.images.api import Image

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

ORIGINS_MAX = 8
"""How many of an image's digests are asked for signatures."""
PULLS_KEPT_MAX = 256
_KEPT_BYTES_MAX = 32 * 1024
_NO_ORIGIN = (
    "it exists only on this node: push or publish it, and sign it there, or pull a signed image"
)
_pulled: WeakKeyDictionary[Backend, dict[str, Found]] = WeakKeyDictionary()


class Identified(Protocol):
    """What identifies an image."""

    @property
    def id(self) -> str:
        """The digest of its configuration."""

    @property
    def repo_digests(self) -> Sequence[str]:
        """The manifests by which it was pulled or pushed."""


async def check_container(
    request: web.Request, name: str, image: Image, collection: str
) -> list[str]:
    """Check the image of a new container, and return the warnings.

    Raises:
        DeniedError: a policy does not admit it.
    """
    source = LocalImage(image.id, access_in(request, collection))
    return await _reviewed(request, name, image, collection, source)


async def check_remote(
    request: web.Request, name: str, image: Identified, collection: str
) -> list[str]:
    """Do the same for an image on another node, which is scanned where it came from."""
    view = request.app[BACKEND].control().view()
    stored = min((row.id for row in view.images.find("image_id", image.id)), default="")
    origins = _origins(view, name, image)
    source: Source = StoredImage(stored)
    if not stored and origins:
        auth = registry_auth(request) if registry_of(origins[0]) == registry_of(name) else None
        source = RemoteImage(origins[0], auth, has_host_access=True)  # The inspector confines it.
    elif not stored:
        source = LocalImage(image.id, access_in(request, collection))  # This manager may have it.
    return await _reviewed(request, name, image, collection, source)


async def _reviewed(
    request: web.Request, name: str, image: Identified, collection: str, source: Source
) -> list[str]:
    view, inspector = request.app[BACKEND].control().view, inspector_of(request)

    async def answer(query: Query) -> Answer:
        if not isinstance(query, SignatureQuery):
            return await inspector.answer(query)
        results: list[Signers] = []
        for origin in _origins(view(), name, image):
            results.append(await _signers(request, name, origin, query.keys))
            if merged(results).keys.issuperset(query.keys):
                break
        return merged(results) if results else Signers(error=_NO_ORIGIN)

    async def check(review: Review | None = None) -> None:
        (review or Review()).check(source, name, policies_for(view(), collection))

    return (await with_review(request, check, answer))[1]


def _origins(view: View, name: str, image: Identified) -> list[str]:
    """Return `repository@digest` for the manifests of an image, first those of its `name`."""
    origins: list[str] = []
    for row in sorted(view.images.find("image_id", image.id), key=lambda row: row.id):
        repositories = {tag.repository for tag in view.image_tags.find("image", row.id)}
        repositories.update(entry.repository for entry in view.manifests.find("image", row.id))
        origins += (f"{repository}@{row.id}" for repository in sorted(repositories))
    asked = parse_reference(name).familiar_name if registry_of(name) else ""
    distinct = dict.fromkeys((*origins, *image.repo_digests))
    return sorted(distinct, key=lambda origin: origin.partition("@")[0] != asked)[:ORIGINS_MAX]


async def _signers(request: web.Request, name: str, origin: str, keys: tuple[str, ...]) -> Signers:
    backend, inspector = request.app[BACKEND], inspector_of(request)
    view, digest = backend.control().view(), origin.partition("@")[2]
    if is_signed_in_store(view, origin):
        return await inspector.signers(StoredImage(digest), origin, keys)
    auth = registry_auth(request) if registry_of(origin) == registry_of(name) else None
    remote = RemoteImage(origin, auth, has_host_access=True)  # The inspector may confine it.
    try:
        signers = await inspector.signers(remote, origin, keys)
    except (SwarmError, TimeoutError) as error:
        signers = Signers(error=unreadable(reason_of(error)))
    if not signers.error or signers.count:
        return signers
    if (kept := _pulled.get(backend, {}).get(digest)) is not None:
        return await verified(kept, digest, keys)
    return Signers(error=f"{signers.error}; if that needs credentials, pull the image again")


async def keep_signatures(
    request: web.Request, reference: Reference, image: Image, *, has_host_access: bool
) -> None:
    """Read the signatures of an image with the credentials by which it was just pulled."""
    backend, auth = request.app[BACKEND], registry_auth(request)
    prefix = f"{reference.familiar_name}@"
    if auth is None or is_own_registry(backend.control().view(), reference.domain):
        return
    kept = _pulled.setdefault(backend, {})
    for origin in [name for name in image.repo_digests if name.startswith(prefix)][:ORIGINS_MAX]:
        digest = origin.removeprefix(prefix)
        try:
            found = await reading.all_remote_signatures(
                RemoteImage(origin, auth, has_host_access), digest
            )
        except (SwarmError, TimeoutError) as error:
            found = Found(error=reason_of(error))
        kept.pop(digest, None)
        size = sum(len(entry.payload) + len(entry.value) for entry in found.signatures)
        if (found.error and not found.signatures) or size > _KEPT_BYTES_MAX:
            log.warning("signatures_not_kept", image=origin, error=found.error, size_bytes=size)
            continue
        kept[digest] = found
        if len(kept) > PULLS_KEPT_MAX:
            del kept[next(iter(kept))]

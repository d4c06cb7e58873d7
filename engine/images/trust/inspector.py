"""Answers the queries of a review, and repeats its transaction until none is open."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing
from typing import assert_never

import structlog

from engine.images.trust import reading
from engine.images.trust.reading import REGISTRY_SECONDS_MAX, Found, StoredRepository
from engine.interfaces.scanner import Scanner
from engine.interfaces.storedblobs import StoredBlobs
from manager.scanning.sources import RemoteImage, StoredImage
from manager.store import View
from manager.store.images.repositories import split_name
from manager.trust.queries import (
    Answer,
    DigestQuery,
    Query,
    Resolved,
    ScanQuery,
    SignatureQuery,
    Signers,
    failed,
)
from manager.trust.review import Review
from proto.errors import SwarmError
from proto.images.signatures.keys import load_public_keys
from proto.images.signatures.payloads import signed_formats
from proto.images.trust import REVIEW_SECONDS_MAX

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


QUERIES_AT_ONCE_MAX = 8
# A digest, signatures and a scan take a run each; the others are for policies that change.
RUNS_MAX = 8


class Inspector:
    """Finds out about images on a manager."""

    def __init__(
        self,
        view: Callable[[], View],
        files: Callable[[], StoredBlobs],
        scanner: Callable[[], Scanner],
        *,
        has_host_access: bool = False,
    ) -> None:
        """Call each function only when it is needed.

        Without `has_host_access`, no request goes to this manager's own addresses, whatever the
        image's tasks may do on their nodes.
        """
        self._view = view
        self._files = files
        self._scanner = scanner
        self._has_host_access = has_host_access

    async def answer(self, query: Query) -> Answer:
        """Answer a query about an image of the store or of a registry, or about any scan."""
        match query:
            case DigestQuery(source):
                async with asyncio.timeout(REGISTRY_SECONDS_MAX):
                    return Resolved(digest=await reading.remote_digest(self._confined(source)))
            case SignatureQuery(source, name, keys):
                assert isinstance(source, StoredImage | RemoteImage)
                return await self.signers(source, name, keys)
            case ScanQuery(source, name, collection, authority):
                source = self._confined(source) if isinstance(source, RemoteImage) else source
                return await self._scanner().verdict(source, collection, name, authority)
            case _:
                assert_never(query)

    def _confined(self, image: RemoteImage) -> RemoteImage:
        return RemoteImage(image.name, image.auth, image.has_host_access and self._has_host_access)

    async def signers(
        self, source: StoredImage | RemoteImage, name: str, keys: Sequence[str]
    ) -> Signers:
        """Return which keys have signed an image; a `RemoteImage` must have its digest."""
        if isinstance(source, StoredImage):
            view = self._view()
            parts = split_name(view, name.partition("@")[0])
            repository = StoredRepository(view, self._files(), parts[0] if parts else "")
            found = await reading.signatures_in(repository, source.digest)
            return await verified(found, source.digest, keys)
        digest, results = source.name.partition("@")[2], []
        servers = reading.remote_signatures(self._confined(source), digest)
        async with asyncio.timeout(REGISTRY_SECONDS_MAX), aclosing(servers):
            async for found in servers:
                results.append(await verified(found, digest, keys))
                if results[-1].keys.issuperset(keys):
                    break
        return merged(reversed(results))


async def verified(found: Found, digest: str, keys: Sequence[str]) -> Signers:
    """Return which of some keys have signed a digest."""

    def verify() -> frozenset[str]:
        return frozenset(
            pem
            for pem in keys
            if signed_formats(load_public_keys(pem, "the key")[0], found.signatures, digest)
        )

    signed = await asyncio.to_thread(verify) if found.signatures else frozenset()
    return Signers(keys=signed, count=len(found.signatures), error=found.error)


def merged(results: Iterable[Signers]) -> Signers:
    """Combine what several places have for one image; the first one explains a lack."""
    first, *others = results
    keys = first.keys.union(*(other.keys for other in others))
    return Signers(keys=keys, count=first.count, error=first.error)


async def reviewed[R](
    answer: Callable[[Query], Awaitable[Answer]], change: Callable[[Review], Awaitable[R]]
) -> tuple[R, list[str]]:
    """Run a change whose images have to be checked; return its result, and the warnings.

    Args:
        answer: usually `Inspector.answer`.
        change: passes the review to its transaction. It is repeated, but succeeds only once.

    Raises:
        DeniedError: a policy does not admit an image.
        SwarmError: another error of `change`.
    """
    review, runs = Review(), 0
    deadline = asyncio.get_running_loop().time() + REVIEW_SECONDS_MAX
    slots = asyncio.Semaphore(QUERIES_AT_ONCE_MAX)

    async def settle(query: Query) -> None:
        try:
            async with asyncio.timeout_at(deadline), slots:
                review.answers[query] = await answer(query)
        except TimeoutError:
            review.answers[query] = failed(query, "the check did not finish in time: try again")
        except SwarmError as error:
            review.answers[query] = failed(query, error.message)

    while True:
        runs += 1
        review.begin()
        try:
            result = await change(review)
        except SwarmError:
            if not review.open_queries or runs == RUNS_MAX:
                raise
        else:
            for warning in review.warnings:
                log.warning("image_policy_warned", warning=warning)
            return result, list(review.warnings)
        async with asyncio.TaskGroup() as group:
            for query in review.open_queries:
                group.create_task(settle(query))

"""Chooses how a repository is read: by the built-in client, or by skopeo.

skopeo reads under a signature policy (`policy.json`), which only it implements, and through a
SOCKS proxy. This module is imported on first use, as it loads the client.
"""

from __future__ import annotations

import asyncio
import os
import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from yarl import URL

from disk import jobthread
from proto.access.imageaccess import ImageAccess
from proto.errors import InvalidError, PreconditionError, UnavailableError, reason_of
from proto.images.imagecache import CacheRequest
from proto.images.oci import Descriptor
from proto.images.references import Reference, hex_of, parse_tagged
from proto.objects import RegistryAuth
from worker.images.addresses import needs_host_access
from worker.images.distribution import client, hostconfig, server
from worker.images.distribution.client import RepositoryClient
from worker.images.distribution.dns import Resolver
from worker.images.distribution.endpoints import Endpoint, RegistryRules
from worker.images.distribution.failures import Limits, RequestError
from worker.images.distribution.proxies import is_socks, proxy_for
from worker.images.distribution.transport import Confinement
from worker.images.formats import manifests
from worker.images.formats.config import digest_of
from worker.images.transfer import skopeo
from worker.images.transfer.pull_through import CachedRepository, PullCache
from worker.images.transfer.signaturepolicy import accepts_unsigned

CONNECT_SECONDS_MAX = 15.0
"""How long a pull waits for a connection."""

RESPONSE_SECONDS_MAX = 10.0
"""How long a request that somebody waits for, and that is not repeated, waits for its response."""


def transfer_limits() -> Limits:
    """Return the limits of a pull, which are those of a push."""
    return Limits(
        connect_seconds=CONNECT_SECONDS_MAX,
        stalled_seconds=skopeo.STALLED_SECONDS,
        stalled_bytes=skopeo.STALLED_BYTES_MIN,
        retry_pauses=skopeo.RETRY_PAUSES,
        retry_after_seconds_max=skopeo.REFUSING_SECONDS_MAX,
    )


def quick_limits(connect_seconds: float) -> Limits:
    """Return the limits of a request whose caller can do without the answer."""
    return Limits(
        connect_seconds=connect_seconds,
        stalled_seconds=RESPONSE_SECONDS_MAX,
        stalled_bytes=skopeo.STALLED_BYTES_MIN,
    )


class SkopeoRepository:
    """Has the methods of `RepositoryClient`, and runs skopeo for them."""

    def __init__(self, registry: skopeo.Registry, reference: Reference, scratch: Path) -> None:
        """Read `reference` from `registry`; layers are collected below `scratch`."""
        self._registry = registry
        self._reference = reference
        self._layout = scratch / "layout"

    async def resolve(self, limits: Limits | None = None) -> tuple[str, bytes | None]:
        """Return the digest and the manifest of the reference."""
        seconds = None if limits is None else limits.connect_seconds + limits.stalled_seconds
        try:
            async with asyncio.timeout(seconds):
                data = await self.manifest(self._reference)
        except TimeoutError:
            raise UnavailableError(
                f"the registry {self._reference.domain} did not respond within {seconds:g} s"
            ) from None
        return digest_of(data), data

    async def manifest(self, reference: Reference) -> bytes:
        """Return the exact bytes of a manifest or index."""
        # skopeo refuses a reference with both a tag and a digest.
        source = reference.with_digest(reference.digest) if reference.digest else reference
        return _verified(await self._registry.manifest(source), reference.digest)

    async def config(self, image: Reference, digest: str) -> bytes:
        """Return the exact bytes of an image's configuration."""
        return _verified(await self._registry.config(image), digest)

    async def tags(self) -> tuple[str, ...]:
        """List the tags of the repository."""
        return await self._registry.tags()

    async def copy(
        self, image: Reference, manifest: manifests.ImageManifest, stored: Callable[[str], Path]
    ) -> None:
        """Check an image against the policy, and fetch the layers that `stored` lacks."""
        blobs = self._layout / "blobs" / "sha256"
        blobs.mkdir(parents=True)
        for path in {stored(layer.digest) for layer in manifest.layers}:
            if path.exists():
                os.link(path, blobs / path.name)
        largest = max(blob.size for blob in (manifest.config, *manifest.layers))
        await self._registry.fetch_blobs(image, self._layout, bytes_max=largest)

    async def download(self, blob: Descriptor, target: Path, report: Callable[[int], None]) -> None:
        """Move a layer that `copy` has fetched to `target`."""
        try:
            (self._layout / "blobs" / "sha256" / hex_of(blob.digest)).rename(target)
        except FileNotFoundError:
            raise InvalidError(f"the registry did not send the layer {blob.digest}") from None
        report(blob.size)


Repository = RepositoryClient | SkopeoRepository
Source = Repository | CachedRepository
"""Where a pull gets an image."""


async def cached_repository(
    cache: PullCache, request: CacheRequest, scratch: Path
) -> CachedRepository:
    """Have the cluster's cache provide an image, unless this node's own settings forbid that.

    Raises:
        SwarmError: the node has to ask the registry itself.
    """
    reference = parse_tagged(request.reference)
    (await jobthread.begin(hostconfig.read_rules)).endpoints(reference)  # It may be blocked.
    has_policy = await jobthread.begin(partial(_has_policy, reference))
    if has_policy and request.platform:
        raise PreconditionError("this node's signature policy needs the registry")
    return CachedRepository(await cache.find(request), scratch)


async def has_own_credentials(access: ImageAccess) -> bool:
    """Tell whether this node's credential helpers would serve a caller who has no credentials."""
    if not access.has_host_access:
        return False
    return bool((await jobthread.begin(hostconfig.read_rules)).credential_helpers)


@asynccontextmanager
async def open_repository(
    reference: Reference,
    auth: RegistryAuth | None,
    limits: Limits,
    *,
    scratch: Path | None = None,
    on_retry: Callable[[str, float], None] = lambda _reason, _seconds: None,
    has_host_access: bool = True,
) -> AsyncIterator[Repository]:
    """Provide access to a repository.

    Args:
        reference: the image, or the repository alone.
        auth: the caller's credentials.
        limits: how long to wait, and how often to try.
        scratch: a private directory for layers. Without it only documents can be read, to which
            the signature policy does not apply.
        on_retry: called before a request is repeated, with the reason and the pause in seconds.
        has_host_access: whether the node's own addresses and credentials may be used.

    Raises:
        InvalidError: a configuration file is malformed, or blocks the registry.
    """
    rules = await jobthread.begin(hostconfig.read_rules)
    is_restricted = scratch is not None and await jobthread.begin(partial(_has_policy, reference))
    if is_restricted or any(map(_has_socks_proxy, rules.endpoints(reference))):
        if not has_host_access:
            await _confine_skopeo(reference.domain, rules)
        with tempfile.TemporaryDirectory(prefix="swarm-registry-") as directory:
            scratch = scratch or Path(directory)
            is_insecure = await is_in_insecure_network(reference.domain)
            registry = skopeo.Registry(
                reference, scratch, auth, scratch.parent, on_retry, is_insecure=is_insecure
            )
            yield SkopeoRepository(registry, reference, scratch)
        return
    repository = RepositoryClient(
        reference, rules, auth, limits, on_retry, has_host_access=has_host_access
    )
    try:
        yield repository
    finally:
        await repository.close()


async def _confine_skopeo(domain: str, rules: RegistryRules) -> None:
    """Check what can be checked before skopeo runs for a caller without `host.access`."""
    if rules.credential_helpers:
        raise needs_host_access(f"using the node's credential helpers for the registry {domain}")
    endpoint = rules.registry(domain)
    url = URL(f"https://{endpoint.authority}")
    try:
        await Confinement(url, rules.is_configured(endpoint)).check(url, Resolver())
    except OSError as error:
        raise UnavailableError(f"cannot reach the registry {domain}: {reason_of(error)}") from None


async def log_in(
    domain: str, auth: RegistryAuth, limits: Limits, *, has_host_access: bool = True
) -> str:
    """Check credentials with a registry; return the identity token that it offers, or "".

    Raises:
        UnauthorizedError: the registry rejects them.
        UnavailableError: it cannot be asked.
    """
    rules = await jobthread.begin(hostconfig.read_rules)
    if not _has_socks_proxy(rules.registry(domain)):
        try:
            return await client.log_in(domain, rules, auth, limits, has_host_access=has_host_access)
        except UnavailableError as error:
            message = f"cannot log in to the registry {domain}: {error.message}"
            raise UnavailableError(message) from None
    if not has_host_access:
        await _confine_skopeo(domain, rules)
    with tempfile.TemporaryDirectory(prefix="swarm-registry-") as directory:
        await skopeo.check_login(domain, auth, Path(directory))
    return ""


async def is_in_insecure_network(domain: str) -> bool:
    """Tell whether a CIDR range of `insecure-registries` covers a registry; skopeo cannot tell."""
    rules = await jobthread.begin(hostconfig.read_rules)
    if not rules.insecure_networks:
        return False
    try:
        return await server.is_insecure(
            Endpoint(domain=domain), rules, Resolver(), transfer_limits()
        )
    except RequestError as failure:
        raise failure.error from None


def _has_socks_proxy(endpoint: Endpoint) -> bool:
    try:
        url = URL(f"https://{endpoint.authority}")
    except ValueError:
        raise InvalidError(f"{endpoint.domain} is not a valid address of a registry") from None
    proxy = proxy_for(url, os.environ)
    return proxy is not None and is_socks(proxy)


def _has_policy(reference: Reference) -> bool:
    """Tell whether this machine's signature policy restricts an image. This blocks."""
    for directory in (hostconfig.user_directory(), hostconfig.SYSTEM_DIRECTORY):
        path = directory / "policy.json"
        if path.is_file():
            return not accepts_unsigned(path.read_bytes(), reference)
    return False


def _verified(data: bytes, digest: str) -> bytes:
    if digest and digest_of(data) != digest:
        raise InvalidError(
            f"the registry sent a document that does not match {digest}: {digest_of(data)}"
        )
    return data

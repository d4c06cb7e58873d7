"""Decides which servers are asked for a repository, and in which order. Pure.

The rules come from registries.conf files. The daemon's own options are in such a file, too; see
`worker.images.registriesconf`.

Source: containers-registries.conf(5), containers-registries.conf.d(5).
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Sequence
from urllib.parse import urlsplit

import msgspec

from proto.errors import InvalidError
from proto.images.references import DEFAULT_DOMAIN, Reference, is_loopback
from worker.images.registriesconf import Mirror, RegistriesFile, RegistryEntry

_HUB_HOST = "registry-1.docker.io"
# This name in `credential-helpers` stands for root's own login, which a pull never uses.
_LOGIN_FILES = "containers-auth.json"


class Endpoint(msgspec.Struct, frozen=True, kw_only=True):
    """A server that may have a repository.

    Attributes:
        domain: `host[:port]` as users write it.
        repository: the repository's path on this server.
        base_path: what comes before `/v2/` in its URLs.
        is_insecure: whether it needs no valid certificate, or no TLS.
        is_mirror: whether another server is asked if this one fails.
    """

    domain: str
    repository: str = ""
    base_path: str = ""
    is_insecure: bool = False
    is_mirror: bool = False

    @property
    def authority(self) -> str:
        """The `host[:port]` of its URLs."""
        return _HUB_HOST if self.domain == DEFAULT_DOMAIN else self.domain


class RegistryRules:
    """The content of all registries.conf files of a node.

    Attributes:
        credential_helpers: the programs `docker-credential-NAME` that know this node's credentials.
        insecure_networks: the address ranges in which registries need no TLS.
    """

    def __init__(self, files: Iterable[RegistriesFile] = ()) -> None:
        """Combine files; an entry of a later file replaces one with the same prefix."""
        self._entries: dict[str, RegistryEntry] = {}
        self._hub_mirrors: tuple[str, ...] = ()
        self.credential_helpers: tuple[str, ...] = ()
        self.insecure_networks: tuple[str, ...] = ()
        for file in files:
            self._entries |= file.entries()
            self._hub_mirrors += file.swarm.hub_mirrors
            self.insecure_networks += file.swarm.insecure_networks
            if file.credential_helpers is not None:
                names = file.credential_helpers
                self.credential_helpers = tuple(name for name in names if name != _LOGIN_FILES)

    def endpoints(self, reference: Reference) -> list[Endpoint]:
        """Return the mirrors of a reference, followed by its registry.

        Raises:
            InvalidError: the registry is blocked.
        """
        entry, length = self._match_unblocked(reference, "pull")
        rest = reference.name[length:]
        mirrors = [
            self._endpoint(mirror.location.rstrip("/") + rest, mirror.insecure, is_mirror=True)
            for mirror in entry.mirror
            if _serves(entry, mirror, reference)
        ]
        if reference.domain == DEFAULT_DOMAIN:
            mirrors += [self._hub_mirror(url, reference.path) for url in self._hub_mirrors]
        name = entry.location.rstrip("/") + rest if entry.location else reference.name
        return [*mirrors, self._endpoint(name, entry.insecure, is_mirror=False)]

    def choose_push_endpoint(self, reference: Reference) -> Endpoint:
        """Return where a reference is pushed; mirrors and `location` apply only to pulls.

        Raises:
            InvalidError: the registry is blocked.
        """
        entry, _ = self._match_unblocked(reference, "push")
        return self._endpoint(reference.name, entry.insecure, is_mirror=False)

    def _match_unblocked(self, reference: Reference, verb: str) -> tuple[RegistryEntry, int]:
        entry, length = self._match(reference.full())
        if entry.blocked:
            raise InvalidError(
                f"cannot {verb} {reference.familiar}: {entry.name} is blocked in registries.conf"
            )
        return entry, length

    def registry(self, domain: str) -> Endpoint:
        """Return a registry itself, without mirrors and without a repository."""
        is_insecure = is_loopback(domain) or self._match(domain)[0].insecure
        return Endpoint(domain=domain, is_insecure=is_insecure)

    def is_configured(self, endpoint: Endpoint) -> bool:
        """Tell whether the operator has named a server, as a mirror or in an entry of its own."""
        entries = self._entries.values()
        named = {
            text.partition("/")[0] for entry in entries for text in (entry.name, entry.location)
        }
        return endpoint.is_mirror or endpoint.domain in named

    def _endpoint(self, name: str, is_insecure: bool, *, is_mirror: bool) -> Endpoint:  # noqa: FBT001 -- a field
        domain, _, path = name.partition("/")
        return Endpoint(
            domain=domain,
            # A prefix may include a tag or digest, which its location then has, too.
            repository=path.partition("@")[0].partition(":")[0],
            is_insecure=is_insecure or self.registry(domain).is_insecure,
            is_mirror=is_mirror,
        )

    def _hub_mirror(self, url: str, repository: str) -> Endpoint:
        parts = urlsplit(url)
        return Endpoint(
            domain=parts.netloc,
            repository=repository,
            base_path=parts.path.rstrip("/"),
            is_insecure=parts.scheme == "http" or self.registry(parts.netloc).is_insecure,
            is_mirror=True,
        )

    def _match(self, name: str) -> tuple[RegistryEntry, int]:
        """Return the entry with the longest matching prefix, and how much of `name` it covers."""
        for prefix in sorted(self._entries, key=len, reverse=True):
            if length := _matched_length(prefix, name):
                return self._entries[prefix], length
        return RegistryEntry(), 0


def is_in_networks(addresses: Iterable[str], networks: Sequence[str]) -> bool:
    """Tell whether one of a registry's addresses is a loopback address or in one of `networks`."""
    ranges = [ipaddress.ip_network(network, strict=False) for network in networks]
    return any(
        address.is_loopback or any(address in network for network in ranges)
        for address in map(ipaddress.ip_address, addresses)
    )


def _matched_length(prefix: str, name: str) -> int:
    if prefix.startswith("*."):
        host = name.partition("/")[0].partition(":")[0]
        return len(host) if host.endswith(prefix[1:]) else 0
    # After a bare host, a colon begins a port, and so names another registry.
    separators = "/:@" if "/" in prefix else "/"
    is_match = name.startswith(prefix) and name[len(prefix) : len(prefix) + 1] in separators
    return len(prefix) if is_match else 0


def _serves(entry: RegistryEntry, mirror: Mirror, reference: Reference) -> bool:
    if reference.digest:
        return mirror.pull_from_mirror != "tag-only"
    return not entry.mirror_by_digest_only and mirror.pull_from_mirror != "digest-only"

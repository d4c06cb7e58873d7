"""Creates deploy keys, and remembers that of a review until its stack follows the repository."""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from aiohttp import web
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from engine.gate.call import principal_of
from manager.git.settings import KeyPair
from manager.git.specs import find_ssh_host
from proto.deployments.gitwire import FollowChange
from proto.world import external

_PENDING_KEYS_MAX = 256
_RSA_HOSTS = frozenset({"ssh.dev.azure.com", "vs-ssh.visualstudio.com"})
"""Azure DevOps accepts no other type of key."""


@external
def _create_key() -> KeyPair:
    return _encode_key(Ed25519PrivateKey.generate())


@external
def _create_rsa_key() -> KeyPair:
    return _encode_key(rsa.generate_private_key(public_exponent=65537, key_size=3072))


def _encode_key(key: Ed25519PrivateKey | rsa.RSAPrivateKey) -> KeyPair:
    encoding = serialization.Encoding
    private = key.private_bytes(
        encoding.PEM, serialization.PrivateFormat.OpenSSH, serialization.NoEncryption()
    )
    public = key.public_key().public_bytes(encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    return private.decode(), public.decode()


class KeyOwner(NamedTuple):
    """For whom a key is kept. Another caller must not get one that a repository accepts."""

    caller: str
    stack: str
    url: str


def name_owner(request: web.Request, stack: str, change: FollowChange) -> KeyOwner:
    """Return for whom a request's key is."""
    principal = principal_of(request)
    return KeyOwner(f"{principal.kind}:{principal.id}", stack, change.url or "")


class PendingKeys:
    """The deploy keys and host keys of reviews. They are only in the leader's memory."""

    def __init__(self) -> None:
        """Begin without keys."""
        self._kept: dict[KeyOwner, tuple[KeyPair, str]] = {}

    async def prepare(self, owner: KeyOwner, change: FollowChange) -> tuple[FollowChange, KeyPair]:
        """Return a change with the host keys that were seen, and the key for its SSH address."""
        if owner in self._kept:
            pair, seen = self._kept[owner]
            is_pinned = seen and change.known_hosts is None
            return replace(change, known_hosts=seen) if is_pinned else change, pair
        if (host := find_ssh_host(owner.url)) in _RSA_HOSTS:
            return change, await asyncio.to_thread(_create_rsa_key)
        return change, _create_key() if host else ("", "")

    def keep(self, owner: KeyOwner, pair: KeyPair, known_hosts: str) -> None:
        """Remember the keys of a review, in place of the oldest if there are too many."""
        self.forget(owner)
        self._kept[owner] = pair, known_hosts
        if len(self._kept) > _PENDING_KEYS_MAX:
            self.forget(next(iter(self._kept)))

    def forget(self, owner: KeyOwner) -> None:
        """Drop the keys of a review."""
        self._kept.pop(owner, None)

"""Join tokens: how they are made, read and compared. Pure.

A join token has the form `SWMTKN-1-<digest>-<secret>`, both parts in base 36. The digest is the
SHA-256 of the root certificate's PEM; by it a joining node verifies that it talks to the right
cluster. The secret has 16 random bytes; by it the cluster verifies that the node may join.
Source: swarmkit ca/config.go.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from typing import override

import msgspec

from proto.errors import InvalidError
from proto.ids import base36
from proto.world import SecureRandom

PREFIX = "SWMTKN-1"
DIGEST_LENGTH = 50
SECRET_LENGTH = 25
_SECRET_BYTES = 16
_SHA256_BITS = 256
_TOKEN = re.compile(
    rf"{PREFIX}-(?P<digest>[0-9a-z]{{{DIGEST_LENGTH}}})-(?P<secret>[0-9a-z]{{{SECRET_LENGTH}}})"
)


class JoinToken(msgspec.Struct, frozen=True):
    """A join token's parts: the digest in hexadecimal, and the secret in base 36."""

    digest: str
    secret: str

    @override
    def __repr__(self) -> str:
        """Hide the secret."""
        return f"JoinToken(digest={self.digest!r})"

    def is_of(self, root_certificate_pem: str) -> bool:
        """Tell whether a root certificate is the one that the token names."""
        return hmac.compare_digest(self.digest, root_digest(root_certificate_pem))


def root_digest(root_certificate_pem: str) -> str:
    """Return the hexadecimal SHA-256 of a root certificate's PEM text."""
    return hashlib.sha256(root_certificate_pem.encode()).hexdigest()


def new_join_token(root_certificate_pem: str, rng: SecureRandom) -> str:
    """Make a join token for the cluster with this root certificate.

    Outside tests `rng` is a `SystemRandom`, because the secret must be unpredictable.
    """
    digest = base36(int(root_digest(root_certificate_pem), 16), DIGEST_LENGTH)
    secret = base36(int.from_bytes(rng.randbytes(_SECRET_BYTES), "big"), SECRET_LENGTH)
    return f"{PREFIX}-{digest}-{secret}"


def parse_join_token(text: str) -> JoinToken:
    """Read a join token that a user typed; spaces around it are ignored.

    Raises:
        InvalidError: the text is no join token; it may be a secret, so the message does not repeat
            it.
    """
    if not text.strip():
        raise InvalidError(
            "a join token is necessary to join the cluster: get it on a manager with: swarm "
            "join-token worker (or manager)"
        )
    match = _TOKEN.fullmatch(text.strip())
    digest = int(match["digest"], 36) if match is not None else 1 << _SHA256_BITS
    if match is None or digest >> _SHA256_BITS:
        raise InvalidError(
            f"invalid join token: expected {PREFIX}-, followed by {DIGEST_LENGTH} and "
            f"{SECRET_LENGTH} characters; get it on a manager with: swarm join-token "
            "worker (or manager)"
        )
    return JoinToken(f"{digest:064x}", match["secret"])


def is_same_token(given: str, stored: str) -> bool:
    """Compare two join tokens in constant time.

    An empty stored token never matches, so that nobody can join a cluster that has no token.
    """
    return bool(stored) and hmac.compare_digest(given.strip().encode(), stored.encode())

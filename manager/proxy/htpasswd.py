"""Reads the users of basic authentication from an htpasswd file. Pure."""

from __future__ import annotations

import re

from proto.errors import InvalidError
from proto.text import decode_text, lines_of

USERS_MAX = 100
"""How many users one route may have."""
BCRYPT_COST_MAX = 10
"""A proxy computes the hash for each wrong password, and its thread serves no other meanwhile."""

_USER = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@+-]{0,63}")
# Source: crypt(5). SHA hashes with `rounds=` are left out, since they can cost any time.
_BCRYPT = re.compile(r"\$2[aby]\$([0-9]{2})\$[./A-Za-z0-9]{53}")
_SHA = re.compile(
    r"\$5\$[./A-Za-z0-9]{1,16}\$[./A-Za-z0-9]{43}|\$6\$[./A-Za-z0-9]{1,16}\$[./A-Za-z0-9]{86}"
)


def read_users(data: bytes) -> tuple[tuple[str, str], ...]:
    """Return the names and hashes in a file.

    Raises:
        InvalidError: the message names the line, and nothing of its content.
    """
    try:
        text = decode_text(data, "replace")
    except ValueError as error:
        raise InvalidError(str(error)) from None
    users: dict[str, str] = {}
    for number, line in enumerate(map(str.strip, lines_of(text)), 1):
        if not line or line.startswith("#"):
            continue
        name, _, digest = line.partition(":")
        bcrypt = _BCRYPT.fullmatch(digest)
        if not _USER.fullmatch(name) or not (bcrypt or _SHA.fullmatch(digest)):
            raise InvalidError(
                f"line {number} is not USER:HASH with a hash from htpasswd -B (bcrypt) or "
                "openssl passwd -6"
            )
        if bcrypt and int(bcrypt[1]) > BCRYPT_COST_MAX:
            raise InvalidError(f"line {number} has a bcrypt cost above {BCRYPT_COST_MAX}")
        if name in users:
            raise InvalidError(f"line {number} repeats a user")
        if len(users) == USERS_MAX:
            raise InvalidError(f"it has more than {USERS_MAX} users")
        users[name] = digest
    if not users:
        raise InvalidError("it has no users")
    return tuple(users.items())

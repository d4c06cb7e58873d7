"""The supported versions of the Engine API, and the messages for clients with others. Pure."""

from __future__ import annotations

from functools import cache

from proto.errors import InvalidError
from proto.text import quoted, whole_number

API_VERSION = (1, 56)
API_VERSION_MIN = (1, 24)

Version = tuple[int, int]


def text_of(version: Version) -> str:
    """Write a version in the form that clients use (`1.56`)."""
    return f"{version[0]}.{version[1]}"


@cache  # Only supported versions are kept, since the others raise an error.
def negotiated(prefix: str) -> Version:
    """Read the version in a request's path (`1.43` in `/v1.43/info`); "" means the newest.

    Raises:
        InvalidError: the client is too old or too new. The messages are those of Docker's
            Engine, as clients show them to their users.
    """
    if not prefix:
        return API_VERSION
    major, _, minor = prefix.partition(".")
    numbers = whole_number(major), whole_number(minor)
    if numbers[0] is None or numbers[1] is None:
        raise InvalidError(f"invalid API version {quoted(prefix)}: use a version such as 1.56")
    version = (numbers[0], numbers[1])
    if version < API_VERSION_MIN:
        raise InvalidError(
            f"client version {prefix} is too old. Minimum supported API version is "
            f"{text_of(API_VERSION_MIN)}, please upgrade your client to a newer version"
        )
    if version > API_VERSION:
        raise InvalidError(
            f"client version {prefix} is too new. Maximum supported API version is "
            f"{text_of(API_VERSION)}"
        )
    return version

"""The pointer files, addresses and messages of Git LFS. Pure.

Source: git-lfs, `docs/spec.md`, `docs/api/batch.md` and `docs/api/server-discovery.md`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from proto.errors import InvalidError
from proto.text import quoted
from worker.build.gitremote import convert_to_https

POINTER_BYTES = 1024
"""A pointer file is smaller."""
MEDIA_TYPES = dict.fromkeys(("Accept", "Content-Type"), "application/vnd.git-lfs+json")

_VERSION = re.compile(rb"\s*version https://(?:git-lfs|hawser)\.github\.com/spec/v1\s+")
_FIELDS = re.compile(rb"oid sha256:([0-9a-f]{64})\s+size ([0-9]{1,19})\s*")


class Pointer(NamedTuple):
    """The SHA-256 hash and the size of a file's content."""

    oid: str
    size: int


class Action(msgspec.Struct, frozen=True):
    """An address, and the headers for it."""

    href: str = ""
    header: dict[str, str] | None = None


class _Failure(msgspec.Struct, frozen=True):
    message: str = ""


class BatchObject(msgspec.Struct, frozen=True):
    """How an object is downloaded, or why it cannot be."""

    oid: str = ""
    authenticated: bool | None = None
    actions: dict[str, Action | None] | None = None
    error: _Failure | None = None


class Batch(msgspec.Struct, frozen=True):
    """The response to a batch request."""

    objects: list[BatchObject] | None = None
    message: str = ""


def parse_pointer(name: str, data: bytes) -> Pointer | None:
    """Return what a file points to; None if it was committed with its content.

    Raises:
        InvalidError: the pointer is damaged, or its content needs a program to be restored.
    """
    if len(data) >= POINTER_BYTES or not (version := _VERSION.match(data)):
        return None
    if not (fields := _FIELDS.fullmatch(data, version.end())):
        raise InvalidError(f"the Git LFS pointer {quoted(name)} is damaged, or needs an extension")
    return Pointer(fields[1].decode(), int(fields[2]))


def derive_endpoint(remote: str) -> str:
    """Return the address of a repository's own LFS server."""
    return f"{convert_to_https(remote).rstrip('/').removesuffix('.git')}.git/info/lfs"


def encode_batch(pointers: Iterable[Pointer]) -> bytes:
    """Return the request for the addresses of objects."""
    objects = [pointer._asdict() for pointer in pointers]
    request = {"operation": "download", "transfers": ["basic"], "objects": objects}
    return msgspec.json.encode(request)


def parse_batch(data: bytes) -> Batch:
    """Read a response; that of a server without LFS has no objects."""
    try:
        return msgspec.json.decode(data, type=Batch)
    except msgspec.DecodeError, RecursionError:
        return Batch(message="this is no response of an LFS server")

"""The names of the built-in registry, and what its managers ask the leader to store. Pure."""

from __future__ import annotations

import re

import msgspec

from proto.errors import InvalidError
from proto.text import printable

REGISTRY_PATH = "/registry/v1"
NAME_CHARACTERS_MAX = 200

# Source: OCI distribution specification 1.1, "Pulling manifests".
_COMPONENT = re.compile(r"[a-z0-9]+(?:(?:\.|__|_|-+)[a-z0-9]+)*")
_TAG = re.compile(r"[a-zA-Z0-9_][a-zA-Z0-9._-]{0,127}")


def check_repository_name(name: str) -> None:
    """Reject a malformed name of a repository."""
    if len(name) > NAME_CHARACTERS_MAX or not all(map(_COMPONENT.fullmatch, name.split("/"))):
        raise InvalidError(
            f"invalid repository name {printable(name, 250)}: use OWNER/NAME, of lower-case "
            f"letters, digits and . _ - between them, with at most {NAME_CHARACTERS_MAX} characters"
        )


def is_tag(text: str) -> bool:
    """Tell whether a text is a valid tag."""
    return _TAG.fullmatch(text) is not None


class Destination(msgspec.Struct, frozen=True, kw_only=True):
    """The repository to which a caller may push, as the manager that serves it has decided.

    Attributes:
        is_new: whether the caller may create it, in `collection` and for `owner_id`.
        may_overwrite: whether the caller may give an existing tag to another manifest.
    """

    name: str
    collection: str
    owner_id: str = ""
    is_new: bool = False
    may_overwrite: bool = False
    is_admin: bool = False
    actor: str = ""


class RecordBlob(msgspec.Struct, frozen=True, tag=True):
    """A manager has a blob that a client has uploaded or mounted."""

    destination: Destination
    digest: str
    size: int


class RecordManifest(msgspec.Struct, frozen=True, tag=True):
    """A manager adds a manifest, which a majority must have, to a repository."""

    destination: Destination
    digest: str
    tag: str = ""

"""The tree of collections, in which each object has one place. Pure.

A collection is named by its path, such as `/Shared/shop`. All functions but `parse_collection` take
paths in the form that it returns. The client loads this module, so it imports no stored objects.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from proto.access.subjects import NAME_PATTERN
from proto.errors import InvalidError
from proto.text import quoted

if TYPE_CHECKING:
    from proto.objects import Node

COLLECTION_LABEL = "com.docker.ucp.access.label"
"""In a request, it names the collection of the object. A stored label assigns nothing."""
COLLECTION_PARAMETER = "collection"
"""The query parameter that does the same."""

API_ACCOUNT_LABEL = "swarm.api.account"
"""The container label by which a service asks for an API socket with a service account's rights."""

ROOT = "/"
SYSTEM = "/System"
SHARED = "/Shared"
PRIVATE = "/Shared/Private"
BUILT_IN_COLLECTIONS = (ROOT, SHARED, PRIVATE, SYSTEM)

COLLECTION_DEPTH_MAX = 16
COLLECTION_CHARACTERS_MAX = 255


def parse_collection(text: str) -> str:
    """Return a path without surrounding white space and without a slash at its end.

    Raises:
        InvalidError: it is not a path of a collection.
    """
    path = text.strip()
    if path == ROOT:
        return ROOT
    if len(path) > COLLECTION_CHARACTERS_MAX:
        raise InvalidError(
            f"the path of a collection has {len(path)} characters: the limit is "
            f"{COLLECTION_CHARACTERS_MAX}"
        )
    first, *segments = path.removesuffix("/").split("/")
    if first or not segments or not all(map(NAME_PATTERN.fullmatch, segments)):
        raise InvalidError(
            f"invalid collection {quoted(text)}: use a path such as /Shared/shop, whose parts "
            "begin with a letter or digit and have only letters, digits and _ . @ + -"
        )
    if len(segments) > COLLECTION_DEPTH_MAX:
        raise InvalidError(
            f"collection {path} has {len(segments)} levels: the limit is {COLLECTION_DEPTH_MAX}"
        )
    return path.removesuffix("/")


def parent_of(path: str) -> str:
    """Return the collection above this one; that of the root is the root."""
    return path.rpartition("/")[0] or ROOT


def ancestors(path: str) -> Iterator[str]:
    """Yield a collection and all above it, the root last."""
    while path != ROOT:
        yield path
        path = parent_of(path)
    yield ROOT


def is_within(path: str, ancestor: str) -> bool:
    """Tell whether a collection is `ancestor`, or below it."""
    return ancestor in {ROOT, path} or path.startswith(ancestor + "/")


def is_within_any(path: str, subtrees: Iterable[str]) -> bool:
    """Tell whether a collection is one of these, or below one."""
    return any(is_within(path, subtree) for subtree in subtrees)


def outermost(paths: Iterable[str]) -> tuple[str, ...]:
    """Return the paths that are below no other one of them, sorted."""
    given = set(paths)
    return tuple(
        sorted(
            path for path in given if path == ROOT or given.isdisjoint(ancestors(parent_of(path)))
        )
    )


def private_collection(user_name: str) -> str:
    """Return the path of a user's own collection."""
    return f"{PRIVATE}/{user_name}"


def collection_of_node(node: Node) -> str:
    """Return the collection to which a node was moved, or else that of its role."""
    # The value of `NodeRole.WORKER` is 0.
    return node.collection or (SYSTEM if node.role or node.spec.role else SHARED)

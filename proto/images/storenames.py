"""Names and paths of the cluster's image store. Pure.

The command line imports this module, so it must not import anything that is slow to load.
"""

from __future__ import annotations

import re

from proto.errors import InvalidError
from proto.images.references import has_host, parse_reference

STORE_LABEL = "swarm.image.store"
"""The container label of services whose image is in the store. Only managers set it."""

BUILT, PUSHED = "cluster", "registry"
"""Its values. Nodes need `REGISTRY_LEVEL` for an image that was pushed, or is an index."""

STORE_PATH = "/imagestore/v1"
RETENTION_PATH = f"{STORE_PATH}/retention"
STORAGE_PATH = "/registry/v1/storage"
CACHE_PATH = "/registry/v1/cache"


def store_name(text: str) -> str:
    """Return the name under which the store would have an image: `shop:latest` for `shop`.

    The result is "" for a reference with a registry host or a digest, and for invalid text.
    """
    try:
        reference = parse_reference(text)
    except InvalidError:
        return ""
    return "" if reference.digest or has_host(text) else reference.tagged().familiar


def claimed_name(text: str) -> str:
    """Return the store's name that a node's tag would stand for: there, `docker.io/x` is `x`."""
    try:
        return store_name(parse_reference(text).familiar)
    except InvalidError:
        return ""


def name_preview_images(path: str) -> str:
    """Return the name that expires with a preview, and stands for all its images on the nodes.

    `path` is the preview's collection, or the repository of one of its builds. The result is "" if
    it is not named as those are, after a stack that ends with the hash of a branch.
    """
    stack = re.match(r".+-[0-9a-f]{6}(?=_|$)", path.rpartition("/")[2].lower())
    return store_name(f"swarm-preview:{stack[0]}") if stack else ""


def publication_line(name: str, digest: str, copies: int) -> str:
    """Tell the user that an image has entered the store; without `copies` it is in the bucket."""
    if not copies:
        return f"{name} is in the cluster's image store, in its bucket: {digest}"
    managers = f"{copies} manager{'' if copies == 1 else 's'}"
    return f"{name} is in the cluster's image store, on {managers}: {digest}"

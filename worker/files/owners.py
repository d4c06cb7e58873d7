"""Converts owners of files between the node and a container with a range of IDs for its own. Pure.

A range is named by its first ID, which is the container's root. 0 means that the container has the
node's own IDs.
"""

from __future__ import annotations

from proto.errors import InvalidError

RANGE_IDS = 1 << 16
"""How many IDs a range has; images use no others."""

# The kernel shows this owner to a container for files of others.
_NOBODY = 65_534


def owner_inside(owner: int, first_id: int) -> int:
    """Return an owner on the node as the container sees it."""
    if not first_id:
        return owner
    return owner - first_id if 0 <= owner - first_id < RANGE_IDS else _NOBODY


def owner_on_node(owner: int, first_id: int) -> int:
    """Return the owner on the node for one in the container.

    Raises:
        InvalidError: the container does not have it.
    """
    if not first_id:
        return owner
    if not 0 <= owner < RANGE_IDS:
        raise InvalidError(
            f"the container has no user or group {owner}: its user namespace maps only IDs 0 to "
            f"{RANGE_IDS - 1}"
        )
    return first_id + owner

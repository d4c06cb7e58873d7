"""Chooses the range of the node's user and group IDs that a container gets for its own. Pure.

Which one a container gets depends on its ID, so two daemons
on one machine hardly ever choose the same.
"""

from __future__ import annotations

from collections.abc import Collection

from proto.errors import ResourceExhaustedError
from proto.ids import ContainerID
from worker.files.owners import RANGE_IDS

# Source: systemd's UIDS-GIDS, which leaves 524288 to 1879048191 to containers. The lower part may
# be given to users by /etc/subuid.
FIRST_ID, LAST_ID = 0x4000_0000, 0x6FFF_FFFF
RANGES = (LAST_ID + 1 - FIRST_ID) // RANGE_IDS
_DIGITS = 12


def choose_range(container_id: ContainerID, taken: Collection[int]) -> int:
    """Return the first ID of a free range.

    Args:
        container_id: the container.
        taken: the first IDs of the ranges that other containers have.

    Raises:
        ResourceExhaustedError: there is none.
    """
    start = int(container_id[:_DIGITS], 16)
    for step in range(RANGES):
        first = FIRST_ID + (start + step) % RANGES * RANGE_IDS
        if first not in taken:
            return first
    raise ResourceExhaustedError(
        f"all {RANGES} user ID ranges are in use: remove containers, or create this one with "
        "--userns host"
    )

"""The state of a node's disk. As in `spec.py`, fields are only ever added at the end."""

from __future__ import annotations

from enum import StrEnum

from proto.objects.spec import Stored


class DiskState(StrEnum):
    """What is wrong with a disk; `node/space/judgement.py` has the thresholds."""

    FILLING = "filling"
    """It will be full within a day at the recent rate."""
    LOW = "low"
    """It is nearly full."""
    FULL = "full"
    """Its reserve is reached, so builds and uploads are rejected."""


class DiskStatus(Stored, frozen=True):
    """A problem with the disk of a node's state directory, as the node reports it.

    The node updates it when the state changes, and otherwise at most once an hour.

    Attributes:
        seconds_until_full: until the reserve is reached at the recent rate; None without a steady
            growth, and 0 if it is reached.
        largest: the largest items, such as `log of web.1 (310MiB), images (52MiB)`.
        lacks_inodes: whether the state is due to the number of files, not to their size.
    """

    state: DiskState
    total_bytes: int = 0
    free_bytes: int = 0
    seconds_until_full: int | None = None
    largest: str = ""
    lacks_inodes: bool = False

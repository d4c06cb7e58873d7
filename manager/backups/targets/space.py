"""How a full target is freed: the size of its reserve, and the steps of a prune. Pure.

Deleting a backup begins with writes: a record, a lock, an index, and new packs for the data that
shares a pack with it. The reserve is the space for these.
"""

from __future__ import annotations

from collections.abc import Mapping

FULL_ADVICE = (
    "if it is full, delete backups with swarm volume rm-backups, or lower the label "
    "swarm.backup.keep"
)
NO_RESERVE_ADVICE = (
    "if it is full, its reserve is used up too: free a few MB there, or delete all backups of a "
    "volume, which needs no space"
)
RESERVE_FILE_BYTES = 4 << 20
_REPACK_SHARE, _REPACK_BYTES_MAX = 0.04, 128 << 20
_PACK_BYTES = 24 << 20
"""restic closes a pack at 16 MiB, after a blob of up to 8 MiB."""
TIGHT_PRUNES_MAX = 8
"""How often a prune of a full target repacks; a later one frees the rest."""


def count_reserve_files(sizes: Mapping[str, int]) -> int:
    """Return how many files the reserve needs for a repository, given the sizes of its files."""
    index = sum(size for path, size in sizes.items() if path.startswith("index/"))
    repacked = min(int(sum(sizes.values()) * _REPACK_SHARE), _REPACK_BYTES_MAX)
    return (index + repacked) // RESERVE_FILE_BYTES + 1


def limit_repack(free_bytes: int) -> int:
    """Return how much a prune may repack; restic deletes the old packs only after all new ones."""
    return max(free_bytes // 2, _PACK_BYTES)

"""The entries of the build cache, and the rules for removing them. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from proto.errors import InvalidError
from proto.text import quoted
from worker.build.api import CacheRecord
from worker.build.files.pack import Packed
from worker.images.removal import parse_filters

LAYER, CACHE_MOUNT = "regular", "exec.cachemount"
VERSION = 1
ENTRIES_MAX = 10_000
"""The entries of a cache; beyond that the least recently used ones are removed."""
MEMOS_MAX = 10_000


class Entry(msgspec.Struct, kw_only=True, omit_defaults=True, eq=False):
    """The layer of a step, or the directory of a cache mount.

    Attributes:
        key: what it is found by; "" once a newer result has replaced it.
        parent: the ID of the snapshot on which the step ran.
        operation: the digest of the operation without the contents of its sources.
        facts: a short hash of each input of the step by its description, for explanations.
        depth: the number of layers below it.
        directory_bytes: the size of its directory; None until that has been measured.
        has_directory: false after the directory has moved to the image store.
        packed: its archive, if it has been part of an image.
        clamped: the last `SOURCE_DATE_EPOCH` that it was exported with, and the result.
        has_client_times: the times of its files come from a client, and mean nothing.
    """

    id: str
    type: str
    key: str
    scope: str = ""
    description: str = ""
    created: float = 0.0
    last_used: float = 0.0
    uses: int = 0
    parent: str = ""
    operation: str = ""
    facts: dict[str, str] = {}
    depth: int = 0
    is_empty: bool = False
    directory_bytes: int | None = None
    has_directory: bool = True
    packed: Packed | None = None
    clamped: tuple[int, Packed] | None = None
    has_client_times: bool = False

    @property
    def size_bytes(self) -> int:
        """The size of its files."""
        own = (self.directory_bytes or 0) if self.has_directory else 0
        return own + (self.packed.tar_bytes if self.packed else 0)

    @property
    def diff_ids(self) -> list[str]:
        """The layers of images that it has become."""
        return [
            packed.diff_id for packed in (self.packed, self.clamped and self.clamped[1]) if packed
        ]


class Index(msgspec.Struct):
    """The file that lists the cache. `memos` has results that can be computed again."""

    version: int
    entries: list[Entry] = []
    memos: dict[str, str] = {}


def oldest_first(records: Iterable[CacheRecord], depths: Mapping[str, int]) -> list[CacheRecord]:
    """Sort records for removal. A step comes before those below it, without which it is useless."""
    return sorted(records, key=lambda record: (record.last_used, -depths.get(record.id, 0)))


def victims(
    ordered: Sequence[CacheRecord],
    *,
    excess_bytes: int | None,
    excess_count: int = 0,
    wanted: Callable[[CacheRecord], bool] = lambda _: True,
) -> list[CacheRecord]:
    """Choose the first unused records that free so much; with None, all of them."""
    chosen: list[CacheRecord] = []
    freed = 0
    for record in ordered:
        if excess_bytes is not None and freed >= excess_bytes and len(chosen) >= excess_count:
            break
        if not record.in_use and wanted(record):
            chosen.append(record)
            freed += record.size_bytes
    return chosen


def prune_filter(
    filters: Mapping[str, Sequence[str]], now: float, *, everything: bool
) -> Callable[[CacheRecord], bool]:
    """Return the test for the records that a prune removes.

    As in Docker, those that an image shares stay unless `everything` is set.

    Raises:
        InvalidError: a filter is unknown or malformed.
    """
    tests: dict[str, Callable[[CacheRecord, str], bool]] = {
        "id": lambda record, value: record.id.startswith(value),
        "type": lambda record, value: record.type == value,
        "description": lambda record, value: value in record.description,
        "inuse": lambda record, value: record.in_use == (value != "false"),
        "shared": lambda record, value: record.shared == (value != "false"),
        "private": lambda record, value: record.shared == (value == "false"),
    }
    for name in filters:
        if name not in {*tests, "until", "unused-for"}:
            raise InvalidError(
                f"invalid filter {quoted(name)}: use until, {', '.join(sorted(tests))}"
            )
    ages = [*filters.get("until", ()), *filters.get("unused-for", ())]
    until = parse_filters({"until": ages}, now).until

    def is_wanted(record: CacheRecord) -> bool:
        return (
            (everything or not record.shared)
            and (until is None or record.last_used <= until)
            and all(
                any(test(record, value) for value in filters[name] or [""])
                for name, test in tests.items()
                if name in filters
            )
        )

    return is_wanted

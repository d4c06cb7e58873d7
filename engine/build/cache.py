"""Lists and prunes the build cache for the Engine API."""

from __future__ import annotations

from collections.abc import Sequence

from engine.build.link import Head
from engine.build.options import flag_of, number_of
from engine.convert.common import Json
from gotext.timestamps import rfc3339
from proto.access.collections import ROOT
from worker.build.api import Builder, CacheRecord

FILTERS = ("until", "unused-for", "id", "type", "description", "inuse", "shared", "private")
_KEEP_PARAMETERS = ("keep-storage", "reserved-space", "max-used-space")


async def usage(builder: Builder, subtrees: Sequence[str] = (ROOT,)) -> tuple[Json, ...]:
    """Return the entries of some collections."""
    return tuple(map(_record_to_json, await builder.cache_records(subtrees)))


async def prune(builder: Builder, head: Head) -> tuple[Json, ...]:
    """Remove the entries that a query selects, and return them."""
    from engine.listing.filters import parse_filters  # noqa: PLC0415 -- it would slow the first build down

    removed = await builder.prune(
        everything=flag_of(head.parameter("all")),
        keep_bytes=max(number_of(name, head.parameter(name)) for name in _KEEP_PARAMETERS),
        filters=parse_filters(head.parameter("filters"), FILTERS),
        subtrees=head.pruned,
    )
    return tuple(map(_record_to_json, removed))


def _record_to_json(record: CacheRecord) -> Json:
    return {
        "ID": record.id,
        "Type": record.type,
        "Description": record.description.encode(errors="replace").decode(),
        "InUse": record.in_use,
        "Shared": record.shared,
        "Size": record.size_bytes,
        "CreatedAt": rfc3339(record.created),
        "LastUsedAt": rfc3339(record.last_used),
        "UsageCount": record.usage_count,
    }

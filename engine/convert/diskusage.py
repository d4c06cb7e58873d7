"""Converts what the objects of a node take of its disk to JSON, for `docker system df`. Pure.

Before version 1.52 an answer listed all objects. Since then it has sums, and the objects only on
request.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal

import msgspec

from engine.convert.common import Json
from engine.http.versions import Version
from worker.task.summary import UP

Kind = Literal["container", "image", "volume", "build-cache"]

_MEMBERS: Mapping[Kind, tuple[str, str]] = {
    "container": ("Containers", "ContainerUsage"),
    "image": ("Images", "ImageUsage"),
    "volume": ("Volumes", "VolumeUsage"),
    "build-cache": ("BuildCache", "BuildCacheUsage"),
}
"""The member that lists the objects of a kind, and the newer one with their sums."""


class DiskUse(msgspec.Struct, frozen=True, kw_only=True):
    """The objects of one kind as JSON, and what they take of the disk.

    Attributes:
        active: how many of them are in use.
        total_bytes: what all of them take.
        reclaimable_bytes: what the removal of the others would free.
    """

    items: Sequence[Json] = ()
    active: int = 0
    total_bytes: int = 0
    reclaimable_bytes: int = 0


def images_usage(images: Sequence[Json], layers_bytes: int) -> DiskUse:
    """Add up images that `image_summary_to_json` has written."""
    unused = [one for one in images if not one["Containers"]]
    return DiskUse(
        items=images,
        active=len(images) - len(unused),
        total_bytes=layers_bytes,
        reclaimable_bytes=sum(one["Size"] - one["SharedSize"] for one in unused),
    )


def containers_usage(containers: Sequence[Json]) -> DiskUse:
    """Add up containers that `summary_to_json` has written, with the size of their own layers."""
    ended = [one for one in containers if one["State"] not in UP]
    return DiskUse(
        items=containers,
        active=len(containers) - len(ended),
        total_bytes=sum(one["SizeRw"] for one in containers),
        reclaimable_bytes=sum(one["SizeRw"] for one in ended),
    )


def volumes_usage(volumes: Sequence[Json]) -> DiskUse:
    """Add up volumes that `volume_usage_to_json` has written."""
    usages = [one["UsageData"] for one in volumes]
    unused = [one for one in usages if not one["RefCount"]]
    return DiskUse(
        items=volumes,
        active=len(usages) - len(unused),
        total_bytes=sum(one["Size"] for one in usages),
        reclaimable_bytes=sum(one["Size"] for one in unused),
    )


def build_cache_usage(records: Sequence[Json]) -> DiskUse:
    """Add up entries of the build cache. Layers that images share are not reclaimable."""
    unused = [record for record in records if not record["InUse"]]
    return DiskUse(
        items=records,
        active=len(records) - len(unused),
        total_bytes=sum(record["Size"] for record in records),
        reclaimable_bytes=sum(record["Size"] for record in unused if not record["Shared"]),
    )


def disk_usage_to_json(
    found: Mapping[Kind, DiskUse], version: Version, *, is_verbose: bool
) -> Json:
    """Return the JSON of /system/df for the kinds that the client has asked for.

    As in the Engine, newer versions have the members of both forms, unless the client asks for
    details, which only clients do that know the newer form.
    """
    members: Json = {}
    if version < (1, 52) or not is_verbose:
        images = found.get("image")
        members["LayersSize"] = 0 if images is None else images.total_bytes
        for kind, (name, _) in _MEMBERS.items():
            members[name] = list(found[kind].items) if kind in found else None
    if version < (1, 52):
        return members
    for kind, usage in found.items():
        members[_MEMBERS[kind][1]] = {
            "ActiveCount": usage.active,
            "TotalCount": len(usage.items),
            "Reclaimable": usage.reclaimable_bytes,
            "TotalSize": usage.total_bytes,
            **({"Items": list(usage.items)} if is_verbose else {}),
        }
    return members

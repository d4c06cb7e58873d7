"""Adds what the cluster knows about the use of volumes to requests for other nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from functools import partial

import msgspec
from aiohttp import web

from engine.convert.common import Json
from engine.convert.volume import volume_to_json
from engine.gate.rights import rights_of
from engine.http.requests import backend_of
from engine.listing.filters import (
    VOLUME_FILTERS,
    parse_filters,
    select_volumes,
)
from engine.listing.names import select_by_name
from manager.store import View
from manager.store.volumes.replicated.rows import find_volume
from manager.store.volumes.rows import get_volume, list_volume_users
from manager.store.volumes.usage import (
    LEFT_BEHIND,
    VolumeUse,
    describe_use,
    is_left_copy,
)
from proto.objects import LocalVolume, ReplicatedVolume, VolumeContent
from proto.objects.replication import REPLICATED_DRIVER
from worker.options.mounts import ANONYMOUS_LABEL
from worker.volume.record import LOCAL_DRIVER, Volume


async def add_use(request: web.Request, listed: list[Json], silent: Sequence[str]) -> list[Json]:
    """Return the volumes that nodes have listed and those of `silent` nodes, each with `Use`."""
    view, rights = backend_of(request).control().view(), rights_of(request)
    filters = parse_filters(request.query.get("filters", ""), VOLUME_FILTERS)
    named = {
        node_id: await select_by_name(
            request, filters, _list_stored(view, node_id), lambda volume: (volume.name,)
        )
        for node_id in silent
    }

    def list_silent() -> Iterator[Json]:
        for node_id in silent:
            stored = view.table(LocalVolume).find("node_id", node_id)
            used = {row.name for row in stored if list_volume_users(view, row)}
            for volume in select_volumes(named[node_id], filters, used):
                if rights.allows("volume.list", volume.collection):
                    yield volume_to_json(volume) | {"NodeID": node_id}

    def describe(volume: Json) -> Json:
        name = str(volume.get("Name"))
        shared = find_volume(view, name) if volume.get("Driver") == REPLICATED_DRIVER else None
        row = shared or get_volume(view, volume["NodeID"], name)
        use = describe_use(view, row, partial(rights.knows, "service"))
        if shared is not None and is_left_copy(view, shared, volume["NodeID"]):
            use = VolumeUse(state=LEFT_BEHIND)
        return volume | {"Use": msgspec.to_builtins(use)}

    return await asyncio.to_thread(lambda: list(map(describe, (*listed, *list_silent()))))


def _list_stored(view: View, node_id: str) -> Iterator[Volume]:
    for row in sorted(view.table(LocalVolume).find("node_id", node_id), key=lambda row: row.name):
        if row.content is not VolumeContent.MISSING:
            yield Volume(
                name=row.name,
                driver=row.plugin or LOCAL_DRIVER,
                labels={ANONYMOUS_LABEL: ""} if row.target else {},
                created_at=row.volume_created_at or row.created_at,
                collection=row.collection,
            )
    for shared in view.table(ReplicatedVolume):
        if node_id in shared.members and not shared.is_removed:
            yield Volume(
                name=shared.name,
                driver=REPLICATED_DRIVER,
                labels=shared.labels,
                created_at=shared.volume_created_at,
                collection=shared.collection,
            )

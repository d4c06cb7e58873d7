"""The handlers that describe replicated volumes and operations."""

from __future__ import annotations

from aiohttp import web

from engine.gate.policy import Resource
from engine.gate.rights import rights_of
from engine.gate.state import view_of
from engine.gate.visibility import visibility_of
from engine.http.requests import CLOCK, json_response, replication_backend_of
from engine.listing.lists import list_response
from manager.replication.describe import describe_operation, describe_volume
from manager.replication.observations import Observations
from proto.objects import ReplicatedVolume, VolumeOperation


def get_observations(request: web.Request) -> Observations:
    """Return what the leader knows now; nothing on another manager."""
    now = request.app[CLOCK].monotonic()
    seen = replication_backend_of(request).replication_links.observations or Observations(now, "")
    seen.now = now
    return seen


def _describe_resource(row: ReplicatedVolume) -> Resource:
    return Resource("volume", row.name, row.name, row.labels, row.collection)


async def list_volumes(request: web.Request) -> web.StreamResponse:
    """List the replicated volumes."""
    view, name, seen = view_of(request), request.query.get("name"), get_observations(request)
    rows = [
        row
        for row in sorted(view.table(ReplicatedVolume), key=lambda row: row.name)
        if not row.is_removed and name in {None, row.name}
    ]
    visible = visibility_of(request).rows(rows, _describe_resource)
    return await list_response(
        request, list(visible), lambda part: [describe_volume(view, row, seen) for row in part]
    )


async def list_operations(request: web.Request) -> web.StreamResponse:
    """List the operations, newest first."""
    view, wanted, rights = view_of(request), request.query.get("id"), rights_of(request)
    rows = [row for row in view.table(VolumeOperation) if wanted in {None, row.id}]
    rows.sort(key=lambda row: (row.created_at, row.id), reverse=True)
    visibility_of(request)  # Whoever may begin an operation has to see it, even without a list.
    known = (row for row in rows if rights.knows("volume", row.collection))
    return json_response(
        [describe_operation(view, row, request.app[CLOCK].wall()) for row in known]
    )

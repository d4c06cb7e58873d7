"""The route that lists what a service waits for. Docker's Engine does not have it."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Literal

import msgspec
from aiohttp import web

from engine.consistency.attempts import Kind
from engine.fairness.admission import run_in_thread
from engine.gate.nodes import node_resource
from engine.gate.policy import Resource
from engine.gate.route import Consistency, Doc, Place, Route
from engine.gate.targets import resource_of
from engine.gate.visibility import Visibility, visibility_of
from engine.http.requests import CLOCK, backend_of, json_response
from engine.routes.services.services import SERVICE
from gotext.timestamps import rfc3339
from manager.store.volumes.replicated.rows import find_volume
from proto.objects import Service, WaitKind, ownership_of
from proto.parsing.names import task_name
from proto.services.waits import Awaited, Blocks, Wait

if TYPE_CHECKING:
    from manager.store import View

_Blocked = Literal["place", "start", "stop", "update"]
_BLOCKED: dict[Blocks, _Blocked] = {
    Blocks.PLACE: "place",
    Blocks.START: "start",
    Blocks.STOP: "stop",
    Blocks.UPDATE: "update",
}


class _WireAwaited(msgspec.Struct, frozen=True, rename="pascal"):
    """An object that a wait concerns; a service that does not exist has no ID."""

    type: str
    i_d: str
    name: str


class _WireWait(msgspec.Struct, frozen=True, rename="pascal"):
    """Something that a service waits for; `Until` is when it ends at the latest."""

    kind: WaitKind
    blocks: list[_Blocked]
    reason: str
    tasks: list[str]
    objects: list[_WireAwaited]
    until: str | None


def _describe(view: View, service: Service, awaited: Awaited) -> Resource:
    """Describe an object for the policy, with its name in the cluster."""
    if awaited.kind == "node" and (node := view.nodes.get(awaited.id)) is not None:
        return node_resource(node)
    if awaited.kind == "service" and (other := view.services.get(awaited.id)) is not None:
        return resource_of("service", other)
    if awaited.kind == "volume" and (row := find_volume(view, awaited.id)) is not None:
        return Resource("volume", row.name, row.name, row.labels, row.collection)
    collection = None if awaited.kind == "node" else ownership_of(service.spec.task).collection
    if awaited.kind == "task":
        task = view.tasks.get(awaited.id)
        name = "" if task is None else task_name(service.spec.name, task.slot, task.node_id)
        return Resource("task", awaited.id, name, service.spec.labels, collection)
    return Resource(awaited.kind, awaited.id, awaited.name, collection=collection)


def read_shown_reason(
    view: View, visibility: Visibility, service: Service, wait: Wait, task_ids: Sequence[str]
) -> str:
    """Return a wait's message, unless that may name what the caller does not see."""
    # It may be the error of the tasks.
    named = (*wait.objects, *([Awaited("task", "", "")] if task_ids else []))
    is_whole = visibility.shows(*(_describe(view, service, found) for found in named))
    return wait.reason if is_whole else ""


async def list_all(request: web.Request) -> web.StreamResponse:
    """List all waits of a service, without the tasks and objects that the caller may not see."""
    from manager.orchestrator.wait_listing import list_waits  # noqa: PLC0415 -- rarely used

    control, visibility = backend_of(request).control(), visibility_of(request)
    service, view = control.services.get(request.match_info["id"]), control.view()
    now, describe = request.app[CLOCK].wall(), partial(_describe, view, service)
    clients = control.read_outcome(service)
    listed = await run_in_thread(request, partial(list_waits, view, service.id, now, clients))
    shows_tasks = visibility.shows(describe(Awaited("task", "", "")))

    def to_wire(wait: Wait, task_ids: Sequence[str]) -> _WireWait:
        shown = [found for found in map(describe, wait.objects) if visibility.shows(found)]
        return _WireWait(
            kind=wait.kind,
            blocks=[word for flag, word in _BLOCKED.items() if flag in wait.blocks],
            reason=read_shown_reason(view, visibility, service, wait, task_ids),
            tasks=list(task_ids) if shows_tasks else [],
            objects=[_WireAwaited(found.kind, found.id, found.name) for found in shown],
            until=None if wait.until is None else rfc3339(wait.until),
        )

    return json_response([to_wire(*found) for found in listed])


ROUTES = (
    Route(
        "GET",
        "/services/{id}/waits",
        list_all,
        "service.inspect",
        SERVICE,
        place=Place.LEADER,
        retry=Kind.READ,
        consistency=Consistency.STRICT,  # Without a quorum everything waits, and no row says so.
        doc=Doc("List what a service's tasks and its update wait for.", response=list[_WireWait]),
    ),
)

"""What the routes /access/v1 share: their declarations, and the way into a transaction."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from engine.consistency.attempts import Kind
from engine.consistency.repeats import is_gone, settle_removal
from engine.gate.policy import PUBLIC, Resource
from engine.gate.route import Body, Consistency, Doc, Place, Route
from engine.gate.state import transact, view_of
from engine.gate.targets import Lookup, created, in_path, listed
from engine.http.requests import RNG, asked_of, attempt_of, json_response, once_per_request
from proto.errors import NotFoundError
from proto.ids import new_id

if TYPE_CHECKING:
    from manager.store import Transaction, View

PREFIX = "/access/v1"
Details = Callable[[web.Request, Any], Mapping[str, str]]


class Wire(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The base of the requests and responses."""


class WireCreated(Wire, frozen=True):
    """The ID of a new object."""

    i_d: str


def decoder[S: msgspec.Struct](kind: type[S]) -> Callable[[web.Request], Awaitable[S]]:
    """Return the function by which the gate and a handler read one kind of body."""

    async def decode(request: web.Request) -> S:
        return await asked_of(request, kind)

    return once_per_request(decode)


async def created_by(
    request: web.Request, create: Callable[[Transaction, str], None]
) -> web.StreamResponse:
    """Create an object with an ID that stays the same when the request is repeated."""
    row_id = attempt_of(request).object_id or new_id(request.app[RNG])
    await transact(request, lambda tx: create(tx, row_id))
    return json_response(WireCreated(i_d=row_id), 201)


async def removed_by(
    request: web.Request,
    remove: Callable[[Transaction, str], None],
    find: Callable[[View, str], object],
) -> web.StreamResponse:
    """Remove the object in the path, which an earlier attempt may have done."""
    reference = request.match_info["id"]
    try:
        await transact(request, lambda tx: remove(tx, reference))
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
        view = view_of(request)
        settle_removal(is_committed=is_gone(lambda text: find(view, text), reference))
    return web.Response(status=204)


def shown(kind: str, row_id: str, name: str) -> Resource:
    """Describe an object that a lookup has found for the caller, who may therefore see it."""
    return Resource(kind, row_id, name, collection=PUBLIC)


class Write(NamedTuple):
    """The handler of a creation or update, with its body and what the audit log keeps of that."""

    handler: Handler
    body: type[msgspec.Struct]
    decode: Callable[[web.Request], Awaitable[object]]
    details: Details | None = None


class Resources(NamedTuple):
    """The routes of one kind of object.

    Attributes:
        kind: the first part of its actions.
        path: that of its list, after `PREFIX`.
        noun: what the reference calls it.
        wire: the type that describes one.
        name_of: returns the name of a new one for the audit log, given the request and its body.
        filters: the descriptions of the list's query parameters.
    """

    kind: str
    path: str
    noun: str
    wire: Any
    lookup: Lookup
    list_all: Handler
    inspect: Handler
    create: Write
    update: Write | None
    remove: Handler
    name_of: Callable[[web.Request, Any], str] | None = None
    filters: Mapping[str, str] = {}

    def routes(self) -> list[Route]:
        """Declare the routes."""
        kind, noun, path = self.kind, self.noun, PREFIX + self.path
        target, fresh = in_path(kind, "id", self.lookup, pins=False), Consistency.FRESH
        all_doc = Doc(f"List the {noun}s.", query=self.filters, response=list[self.wire])  # type: ignore[name-defined] # a type at run time
        leader: dict[str, Any] = {"place": Place.LEADER, "retry": Kind.REPEATABLE}
        routes = [
            Route(
                "GET",
                path,
                self.list_all,
                f"{kind}.list",
                listed(kind),
                consistency=fresh,
                doc=all_doc,
            ),
            Route(
                *("GET", f"{path}/{{id}}", self.inspect, f"{kind}.inspect", target),
                consistency=fresh,
                doc=Doc(f"Describe one {noun}.", response=self.wire),
            ),
            Route(
                *("POST", path, self.create.handler, f"{kind}.create", created(kind, self.name_of)),
                **leader,
                body=Body(self.create.decode),
                audit_details=self.create.details,
                doc=Doc(
                    f"Create one {noun}.",
                    request=self.create.body,
                    response=WireCreated,
                    status=201,
                ),
            ),
            Route(
                *("DELETE", f"{path}/{{id}}", self.remove, f"{kind}.remove", target),
                **leader,
                doc=Doc(f"Remove one {noun}.", status=204),
            ),
        ]
        if self.update is not None:
            summary = f"Change one {noun}; members that are left out stay as they are."
            routes.append(
                Route(
                    *(
                        "POST",
                        f"{path}/{{id}}/update",
                        self.update.handler,
                        f"{kind}.update",
                        target,
                    ),
                    **leader,
                    body=Body(self.update.decode),
                    audit_details=self.update.details,
                    doc=Doc(summary, request=self.update.body, status=204),
                )
            )
        return routes

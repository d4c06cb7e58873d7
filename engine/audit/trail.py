"""Turns the requests that pass the gate into audit records.

A record holds only what is chosen here: the names and IDs of objects, and the details that a route
declares. It never holds a body, a header, an undeclared query parameter or a handler's error text,
any of which may contain a secret.
"""

from __future__ import annotations

import contextlib
import itertools
import random
from collections import defaultdict
from http import HTTPStatus

import msgspec
from aiohttp import web

from engine.audit.budget import Budget
from engine.audit.log import AuditLog
from engine.audit.naming import name_object
from engine.audit.record import AuditRecord, Result, moment_of
from engine.gate.authorize import decoded_body
from engine.gate.call import Call
from engine.gate.policy import Resource
from engine.gate.route import NODE_PARAMETER, Place, Route
from engine.gate.targets import Scope
from engine.http.requests import backend_of, flag_in
from engine.interfaces.backend import CoreBackend
from proto.access.signin import CODE_REQUIRED
from proto.clock import Clock
from proto.errors import SwarmError
from proto.text import printable

TEXT_CHARACTERS_MAX = 256
"""The longest name or detail in a record; a longer one is cut."""
_UNKNOWN_ACTION = "api.unknown"
_CODE_REQUIRED = CODE_REQUIRED.encode()


class _Created(msgspec.Struct):
    """The members by which responses name a new object."""

    ID: str = ""
    Id: str = ""
    NodeId: str = ""
    Name: str = ""
    Role: object = None


_CREATED = msgspec.json.Decoder(_Created)


class Trail:
    """Records the requests to all listeners of one daemon."""

    def __init__(
        self, log: AuditLog, backend: CoreBackend, clock: Clock, rng: random.Random
    ) -> None:
        """Write to `log`; `rng` makes request IDs differ between daemons."""
        self.log = log
        self._level = log.settings.level
        self._backend = backend
        self._clock = clock
        self._hostname = backend.facts().name
        self._id_prefix = f"{rng.getrandbits(48):012x}"
        self._numbers = itertools.count(1)
        # By kind of caller, so that a flood without a certificate cannot hide a revoked one.
        self._budgets: defaultdict[str, Budget] = defaultdict(Budget)

    def records(self, route: Route) -> bool:
        """Tell whether the requests of a route are recorded even if they are not denied."""
        return self._level == "all" or (self._level == "changes" and route.is_recorded)

    async def begin(self, request: web.Request, call: Call, route: Route) -> None:
        """Record that a request is about to be carried out."""
        # A manager that forwards a request decodes the body only if the record needs it.
        needs_body = route.resource.scope is Scope.NEW or route.audit_details is not None
        body = await decoded_body(request, route) if needs_body else None
        if call.resource is None:
            call.resource = await find_named_resource(request, route, body)
        if route.audited_query or route.audit_details:
            query = request.query
            details = {name: query[name] for name in route.audited_query if flag_in(query, name)}
            is_valid = body is not None or route.body.decode is None
            if route.audit_details is not None and is_valid:
                # A node without the state to compare with records less; the handler has the error.
                with contextlib.suppress(SwarmError):
                    details.update(route.audit_details(request, body))
            shown = {name: _text(value) for name, value in details.items() if value}
            call.details = {**call.details, **shown}
        if reference := call.details.get(NODE_PARAMETER):
            call.details = {**call.details, NODE_PARAMETER: _name_node(request, reference)}
        call.request_id = call.request_id or self._new_id()
        now = call.started_at = self._clock.wall()
        # The manager that has forwarded a request to this leader has recorded its start.
        is_forwarded = bool(call.via) and route.place is Place.LEADER
        if call.principal.kind != "anonymous" and not is_forwarded:
            self.log.add(self._record(call, "running", now))

    def end(self, request: web.Request, call: Call, response: web.StreamResponse | None) -> None:
        """Record the result of a request; `response` is None if the request was cancelled."""
        route = call.route
        is_wanted = self._level != "off" if call.denial else route and self.records(route)
        if call.is_recorded or not is_wanted:
            return
        if self._level != "all" and _asks_for_code(response):
            return  # The client repeats the sign-in with the code, and that has the record.
        call.is_recorded = True
        if response is not None and (isinstance(response, web.Response) or not call.status):
            call.status = response.status
        result = _result_of(call)
        is_stranger = not call.is_admitted or call.principal.kind == "anonymous"
        is_welcome = result == "ok" and route is not None and route.is_recorded
        if is_stranger and not is_welcome:
            omitted = self._budgets[call.principal.kind].take(self._clock.monotonic())
            if omitted is None:
                return
            if omitted:
                call.details = {**call.details, "omitted": str(omitted)}
        if route is not None:
            call.resource = _final_resource(request, call, route, response)
        call.request_id = call.request_id or self._new_id()
        now = self._clock.wall()
        self.log.add(self._record(call, result, now, now - (call.started_at or now)))

    def _new_id(self) -> str:
        return f"{self._id_prefix}-{next(self._numbers)}"

    def _record(self, call: Call, result: Result, now: float, seconds: float = 0.0) -> AuditRecord:
        principal, resource = call.principal, call.resource or Resource("")
        return AuditRecord(
            time=moment_of(now),
            i_d=call.request_id,
            result=result,
            action=_UNKNOWN_ACTION if call.route is None else call.route.action,
            user=principal.name,
            user_kind=principal.kind,
            user_i_d=principal.id,
            source=principal.source,
            node=self._hostname,
            node_i_d=self._backend.node_id,
            via=call.via,
            kind=resource.kind,
            object=_text(name_object(call)),
            object_i_d=resource.id,
            details=call.details,
            status=call.status,
            reason=_text(call.denial),
            seconds=round(seconds, 3),
        )


AUDIT: web.AppKey[Trail | None] = web.AppKey("audit")


def _text(text: str) -> str:
    is_plain = len(text) <= TEXT_CHARACTERS_MAX and text.isprintable()
    return text if is_plain else printable(text, TEXT_CHARACTERS_MAX)


async def find_named_resource(request: web.Request, route: Route, body: object) -> Resource:
    """Return the object that a request names, as far as this node knows it."""
    target, references = route.resource, route.resource.references(request, body)
    if target.lookup is not None and not target.is_exact and len(references) == 1:
        # If there is no such object, the record has the reference, and the handler the error.
        with contextlib.suppress(SwarmError):
            return await target.lookup(request, references[0])
    return Resource(target.kind, name=",".join(references))


def _name_node(request: web.Request, reference: str) -> str:
    backend = backend_of(request)
    with contextlib.suppress(SwarmError):  # The handler has the error.
        if backend.is_manager and (node := backend.control().view().nodes.get(reference)):
            return _text(node.name)
    return reference


def _asks_for_code(response: web.StreamResponse | None) -> bool:
    """Tell whether a password was right, and the TOTP code is still to come."""
    if not isinstance(response, web.Response) or response.status != HTTPStatus.UNAUTHORIZED:
        return False
    return isinstance(response.body, bytes) and _CODE_REQUIRED in response.body


def changed_fields(old: msgspec.Struct, new: msgspec.Struct) -> str:
    """Name the fields that an update changes, without their values, for `Route.audit_details`."""
    names = (name for name in new.__struct_fields__ if getattr(old, name) != getattr(new, name))
    return ",".join(name.replace("_", "-") for name in names)


def _result_of(call: Call) -> Result:
    if call.denial or call.status == HTTPStatus.FORBIDDEN:
        return "denied"
    if not call.status:
        return "interrupted"
    return "failed" if call.has_failed or call.status >= HTTPStatus.BAD_REQUEST else "ok"


def _final_resource(
    request: web.Request, call: Call, route: Route, response: web.StreamResponse | None
) -> Resource:
    """Return the object of a request, with the ID that a new one has been given."""
    target, known = route.resource, call.resource
    if known is None:
        return Resource(target.kind, name=",".join(target.references(request, None)))
    is_created = target.scope is Scope.NEW and call.status == HTTPStatus.CREATED
    if is_created and isinstance(response, web.Response) and isinstance(response.body, bytes):
        new = _CREATED.decode(response.body)
        if known.kind == "node" and isinstance(new.Role, str):  # The join token decides it.
            call.details = {**call.details, "role": _text(new.Role)}
        return Resource(known.kind, new.ID or new.Id or new.NodeId, known.name or new.Name)
    return known

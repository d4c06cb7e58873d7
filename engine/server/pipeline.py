"""The gate: authenticates, authorizes, audits and routes a request before its handler runs."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from http import HTTPStatus

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from engine.audit.trail import AUDIT, TEXT_CHARACTERS_MAX, Trail
from engine.fairness.admission import ADMISSION, Admission, count_stream, take_turn
from engine.gate.authorize import check_action, check_objects
from engine.gate.call import CALL, POLICY, Call
from engine.gate.clusterpolicy import ClusterPolicy
from engine.gate.entrances import ENTRANCE, Entrance
from engine.gate.middleware import check_address, errors_as_json, linearized
from engine.gate.policy import AllowKnownCallers, Policy, Resource
from engine.gate.revocation import OPEN_REQUESTS, OpenRequests
from engine.gate.rights import act_for_caller
from engine.gate.route import NODE_PARAMETER, REGISTRY_ROOT, Place, Route
from engine.gate.table import DECLARED, add_routes
from engine.gate.targets import Scope
from engine.http.monitoring.figures import ApiFigures
from engine.http.requests import (
    BACKEND,
    BODY_BYTES_MAX,
    FRESHNESS,
    api_version_of,
    attempt_of,
    body_bytes,
    read_large_body,
)
from engine.nodes.forwarding.forward import sent_to_leader
from proto.errors import DeniedError, InvariantViolationError, NotFoundError
from proto.text import printable
lazy from engine.nodes.relay.relay import sent_to_node, task_elsewhere

_UNFILTERED = "the handler of a list has not used the visibility filter"


def install_gate(
    app: web.Application,
    routes: Iterable[Route],
    entrance: Middleware,
    *,
    policy: Policy | None = None,
    trail: Trail | None = None,
    has_versions: bool = True,
    admission: Admission | None = None,
) -> None:
    """Serve routes behind the gate.

    Args:
        app: the application of one listener.
        routes: all that it serves.
        entrance: authenticates callers; a listener may replace it in `app[ENTRANCE]`.
        policy: decides what callers may do; by default, every known caller may do everything.
        trail: writes the audit log; None for no log.
        has_versions: whether paths may begin with an API version.
        admission: shares the daemon among the callers of all listeners; by default of this one.
    """
    app[ADMISSION] = admission or Admission(ApiFigures())
    app[ENTRANCE] = Entrance(entrance)
    app[POLICY] = policy or AllowKnownCallers()
    if isinstance(policy, ClusterPolicy):
        app[OPEN_REQUESTS] = OpenRequests(policy)
    app[AUDIT] = trail
    app.middlewares.append(gate)
    app.on_response_prepare.append(_response_begins)
    add_routes(app, routes, has_versions=has_versions)


@web.middleware
async def gate(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Take a request through all steps, and record its result whatever that is."""
    call = request[CALL] = Call(request.app[DECLARED].get(request.match_info.route))
    trail, response = request.app[AUDIT], None
    try:
        response = await errors_as_json(request, partial(_authenticated, handler))
        if not call.is_scheduled:
            await request.app[ADMISSION].delay_error(call)
        if response.status >= HTTPStatus.BAD_REQUEST and _is_for_registry(request, call):
            from engine.imagestore.registry.errors import in_registry_form  # noqa: PLC0415 -- only then

            response = in_registry_form(request, response)
    finally:
        if trail is not None:
            trail.end(request, call, response)
    return response


def _is_for_registry(request: web.Request, call: Call) -> bool:
    return request.path.startswith(REGISTRY_ROOT) if call.route is None else call.route.is_registry


async def _authenticated(handler: Handler, request: web.Request) -> web.StreamResponse:
    call = request[CALL]
    try:
        return await request.app[ENTRANCE].admit(request, partial(_admitted, handler))
    except DeniedError as error:
        if not call.is_admitted or (call.principal.kind == "user" and not call.denial):
            call.denial = error.message
        raise


async def _admitted(handler: Handler, request: web.Request) -> web.StreamResponse:
    call = request[CALL]
    call.is_admitted = True
    check_address(request)
    api_version_of(request)
    route = call.route
    if route is None:
        return await handler(request)  # This is aiohttp's own, which raises 404 or 405.
    call.is_scheduled = True
    return await request.app[ADMISSION].serve(request, route, partial(_authorize, handler, route))


async def _authorize(handler: Handler, route: Route, request: web.Request) -> web.StreamResponse:
    call = request[CALL]
    if call.principal.kind != "user" or OPEN_REQUESTS not in request.app:
        check_action(request, call, route)
        # The leader puts an administrator's objects into collections, too.
        if route.place is Place.LEADER and not route.is_read and OPEN_REQUESTS in request.app:
            act_for_caller(request)
        return await _routed(handler, request, call, route)
    await _check_user(request, call, route)
    act_for_caller(request)
    # A change of the cluster that has begun is finished, so its caller gets the answer.
    if route.place is Place.LEADER or route.outlives_revocation:
        return await _routed(handler, request, call, route)
    with request.app[OPEN_REQUESTS].watched(request):
        return await _routed(handler, request, call, route)


async def _check_user(request: web.Request, call: Call, route: Route) -> None:
    """Check a user's credential and action; a follower may not know a new one of these yet."""
    try:
        check_action(request, call, route)
    except DeniedError:
        call.denial = ""
        await request.app[FRESHNESS].is_fresh(request.app[BACKEND])
        check_action(request, call, route)


async def _routed(
    handler: Handler, request: web.Request, call: Call, route: Route
) -> web.StreamResponse:
    count_stream(request, route)
    if request.body_exists and not route.body.is_streamed:
        await _read_body(request, route)
        await take_turn(request)
    names_node = route.reaches_nodes and NODE_PARAMETER in request.query and not call.mandate
    if names_node:
        _note_remote_object(request, call, route)
    elif route.place is Place.TASK_NODE:
        await task_elsewhere(request)  # The audit log needs to know the container.
    trail = request.app[AUDIT]
    if trail is not None and trail.records(route):
        await trail.begin(request, call, route)
    return await _dispatch(handler, request, route, names_node=names_node)


async def _dispatch(
    handler: Handler, request: web.Request, route: Route, *, names_node: bool
) -> web.StreamResponse:
    """Run the handler where the route says, within the steps that it needs."""
    call = request[CALL]
    here = partial(_run_restricted, route, handler) if call.is_restricted else handler
    if route.consistency.is_linearized:
        here = partial(_run_in_turn, here)
    if names_node:
        from engine.nodes.resources.sending import sent_to_named_node  # noqa: PLC0415 -- only then

        here = partial(sent_to_named_node, handler=here)
    elif route.place is Place.TASK_NODE:
        here = partial(sent_to_node, handler=here)
    if route.has_values and call.is_restricted and not call.mandate:
        here = partial(_run_concealed, here)
    if route.consistency.is_linearized:
        here = partial(linearized, handler=here)
    if route.place is Place.LEADER:
        return await sent_to_leader(request, here)
    return await here(request)


async def _run_concealed(handler: Handler, request: web.Request) -> web.StreamResponse:
    from engine.gate.concealing import conceal_values  # noqa: PLC0415 -- only with users

    return await conceal_values(request, handler)


async def _run_in_turn(handler: Handler, request: web.Request) -> web.StreamResponse:
    """Keep the reads that have passed the same barrier from running all at once."""
    await take_turn(request)
    return await handler(request)


def _note_remote_object(request: web.Request, call: Call, route: Route) -> None:
    """Keep the audit log from naming an object of this node that has the same name."""
    call.details = {NODE_PARAMETER: printable(request.query[NODE_PARAMETER], TEXT_CHARACTERS_MAX)}
    if route.resource.scope is Scope.EXISTING:
        name = ",".join(route.resource.references(request, None))
        call.resource = Resource(route.resource.kind, name=name)


async def _read_body(request: web.Request, route: Route) -> None:
    """Read the whole body, so that the policy and the handler see the same bytes."""
    limit = route.body.bytes_max
    assert limit is not None
    if limit > BODY_BYTES_MAX:
        await read_large_body(request, limit)
        return
    size = request.content_length
    # A body that has a length and has arrived, as most have, can wait for its decoder.
    if size is None or (size <= limit and not request.content.is_eof()):
        size = len(await body_bytes(request))
    if size > limit:
        raise web.HTTPRequestEntityTooLarge(limit, size)


async def _run_restricted(
    route: Route, handler: Handler, request: web.Request
) -> web.StreamResponse:
    try:
        await check_objects(request, route)
    except NotFoundError:
        if request.method != "DELETE" or not attempt_of(request).is_repeat:
            raise
        # The earlier attempt has probably removed it. A hidden object gets the same answer.
        return web.Response()
    response = await handler(request)
    if _is_unfiltered(request[CALL], response):
        raise InvariantViolationError(_UNFILTERED)
    return response


async def _response_begins(request: web.Request, response: web.StreamResponse) -> None:
    call = request.get(CALL)
    if call is not None:
        call.status = response.status
        # A complete response was checked when its handler returned, which may be on the leader.
        if not isinstance(response, web.Response) and _is_unfiltered(call, response):
            if request.transport is not None:
                request.transport.abort()  # It is too late for an error response.
            raise InvariantViolationError(_UNFILTERED)


def _is_unfiltered(call: Call, response: web.StreamResponse) -> bool:
    """Tell whether a response is a list whose handler has ignored the visibility filter."""
    if not call.is_restricted or call.is_filtered or call.route is None:
        return False
    return call.route.resource.scope is Scope.LISTED and response.status < HTTPStatus.BAD_REQUEST

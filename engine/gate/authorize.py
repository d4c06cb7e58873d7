"""Puts the policy's questions for a request: first about its action, then about its objects."""

from __future__ import annotations

from aiohttp import web

from engine.gate.call import CALL, Call, policy_of
from engine.gate.clusterpolicy import ClusterPolicy
from engine.gate.policy import PUBLIC, Access, Policy, Resource
from engine.gate.route import Route
from engine.gate.targets import Scope, Target
from manager.access.actions import GRANTABLE
from manager.access.rights import denial
from proto.access.collections import ROOT
from proto.errors import DeniedError, NotFoundError, SwarmError
from proto.text import printable, quoted

_REFERENCE_CHARACTERS_MAX = 256


def check_action(request: web.Request, call: Call, route: Route) -> None:
    """Deny a caller that has the route's action nowhere. This reads neither body nor objects."""
    policy = policy_of(request)
    call.is_restricted = not call.is_joining and not policy.is_unrestricted(call.principal)
    if call.is_restricted and not policy.grants(call.principal, route.action):
        where = "any collection" if route.action in GRANTABLE else "the cluster"
        raise _denied(call, route.action, where if call.principal.kind == "user" else "")


async def decoded_body(request: web.Request, route: Route) -> object:
    """Return the body as the handler gets it; None if it has none or is invalid."""
    if route.body.decode is None:
        return None
    try:
        return await route.body.decode(request)
    except SwarmError:
        return None  # The decoder keeps the error, and raises it again in the handler.


async def check_objects(request: web.Request, route: Route, found: Resource | None = None) -> None:
    """Deny a restricted caller's request unless it is allowed on each object that it names.

    Args:
        request: the request.
        route: its declaration.
        found: its main resource if that is on another node.

    Raises:
        NotFoundError: an object does not exist, or the caller may not see it.
        DeniedError: the caller may see an object, but not do this with it.
    """
    call, policy = request[CALL], policy_of(request)
    body = await decoded_body(request, route)
    # A report needs its action on what it is about; other objects only narrow it, like filters.
    is_report = call.principal.kind == "user" and route.resource.scope is Scope.LISTED
    for target in (route.resource, *route.related):
        if is_report and target.kind != route.action.partition(".")[0]:
            await check_filter(request, target, tuple(target.references(request, body)))
            continue
        if call.principal.kind == "user" and _is_left_to_handler(request, route, target, body):
            continue
        given = found if target is route.resource else None
        for resource in await _resources(request, target, body, given):
            access = Access(call.principal, route.action, resource, body, request.query)
            if not policy.allows(access):
                raise _denied(call, route.action, _described(policy, call, resource))
            if target.check is not None:
                await target.check(request, resource, body)
            call.allowed += (Access(call.principal, route.action, resource),)
            if target.pinned and resource.id:
                request.match_info[target.pinned] = resource.id


def _is_left_to_handler(request: web.Request, route: Route, target: Target, body: object) -> bool:
    """Tell whether a list names no object, or a request one that need not exist."""
    if route.resource.scope is Scope.LISTED:
        return not target.references(request, body)
    return target.may_be_absent


async def _resources(
    request: web.Request, target: Target, body: object, given: Resource | None
) -> list[Resource]:
    references = target.references(request, body)
    if not references:
        return [Resource(target.kind)]
    if target.scope is Scope.NEW:
        return [Resource(target.kind, name=name) for name in references]
    return [await find_visible(request, target, reference, given) for reference in references]


async def find_visible(
    request: web.Request, target: Target, reference: str, given: Resource | None = None
) -> Resource:
    """Find an object for a restricted caller, with the same error for a hidden and a missing one.

    Raises:
        NotFoundError: the object does not exist, or the caller may not see it.
    """
    assert target.lookup is not None
    call = request[CALL]
    missing = NotFoundError(
        target.kind,
        reference,
        f"No such {target.kind}: {printable(reference, _REFERENCE_CHARACTERS_MAX)}",
    )
    try:
        resource = given or await target.lookup(request, reference)
    except NotFoundError:
        raise missing from None
    policy = policy_of(request)
    knows = policy.knows if isinstance(policy, ClusterPolicy) else policy.shows
    if not knows(call.principal, resource):
        call.denial = "the caller may not see this object"
        raise missing
    return resource


async def check_filter(request: web.Request, target: Target, references: tuple[str, ...]) -> None:
    """Reject a list filter that names an object that the caller may not see, as if it were gone."""
    if request[CALL].is_restricted:
        for reference in references:
            await find_visible(request, target, reference)


def _described(policy: Policy, call: Call, resource: Resource) -> str:
    name = resource.name or resource.id
    what = f"{resource.kind} {quoted(name)}" if name else ""
    if call.principal.kind != "user" or not isinstance(policy, ClusterPolicy):
        return what
    places = ", ".join(policy.collections_of(resource) or (ROOT,)).replace(PUBLIC, ROOT)
    return f"{what} in collection {places}" if what else f"collection {places}"


def _denied(call: Call, action: str, on: str) -> DeniedError:
    error = denial(call.principal.name or call.principal.kind, action, on)
    call.denial = error.message
    return error

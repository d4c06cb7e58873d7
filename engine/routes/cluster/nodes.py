"""/nodes."""

from __future__ import annotations

from functools import partial
from typing import Any

from aiohttp import web

from engine.audit.trail import changed_fields
from engine.consistency.attempts import Kind
from engine.consistency.repeats import is_gone, settle_removal, settle_update
from engine.convert.consequences import read_node_consent
from engine.convert.node import node_spec_of, node_to_json
from engine.gate.nodes import NODE, node_ref, node_resource
from engine.gate.route import Body, Consistency, Doc, Place, Route
from engine.gate.targets import (
    listed,
    resource_of,
    task_resource,
)
from engine.gate.visibility import visibility_of
from engine.http.requests import (
    CLOCK,
    attempt_of,
    backend_of,
    flag,
    json_body,
    json_response,
    once_per_request,
    version_of,
    warned_response,
)
from engine.listing.filters import NODE_FILTERS, parse_filters, select_nodes
from engine.listing.lists import list_response
from engine.routes.cluster.hidden_nodes import outline_nodes
from engine.schema.responses import UpdateResult
from manager.allocator.collisions import with_collisions
from proto.errors import NotFoundError, SequenceConflictError
from proto.objects import Node, NodeSpec


async def _may_be_stale(request: web.Request) -> bool:
    """Tell whether a client does without the leader, which alone knows who is reachable."""
    return request.query.get("consistency") == "stale"


@once_per_request
async def _spec_in(request: web.Request) -> NodeSpec:
    return node_spec_of(await json_body(request))


def _audit_details(request: web.Request, spec: NodeSpec) -> dict[str, str]:
    old = backend_of(request).control().nodes.get(node_ref(request, request.match_info["id"])).spec
    return {
        "changed": changed_fields(old, spec),
        "role": spec.role.name.lower() if spec.role != old.role else "",
        "availability": spec.availability.name.lower()
        if spec.availability != old.availability
        else "",
    }


def hidden_nodes(request: web.Request) -> list[Node]:
    """Return the nodes that the caller may not see."""
    visibility = visibility_of(request)
    nodes = () if visibility.is_complete else backend_of(request).control().nodes.all()
    return [node for node in nodes if not visibility.shows(node_resource(node))]


def _outlines(request: web.Request) -> list[dict[str, Any]]:
    control, shows = backend_of(request).control(), visibility_of(request).shows
    return outline_nodes(control, hidden_nodes(request), lambda t: shows(task_resource(control, t)))


async def list_all(request: web.Request) -> web.StreamResponse:
    """List nodes."""
    control = backend_of(request).control()
    filters = parse_filters(request.query.get("filters", ""), NODE_FILTERS)
    cluster = control.cluster.get()
    nodes = select_nodes(visibility_of(request).rows(control.nodes.all(), node_resource), filters)
    rows: list[Node | dict[str, Any]] = [*nodes, *(() if filters else _outlines(request))]
    return await list_response(
        request,
        rows,
        lambda part: [node_to_json(row, cluster) if isinstance(row, Node) else row for row in part],
    )


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe a node."""
    control = backend_of(request).control()
    node = control.nodes.get(node_ref(request, request.match_info["id"]))
    shown = with_collisions(
        node, visibility_of(request).rows(control.networks.all(), partial(resource_of, "network"))
    )
    return json_response(node_to_json(shown, control.cluster.get()))


async def update(request: web.Request, *, is_dry_run: bool = False) -> web.StreamResponse:
    """Change a node's spec."""
    control = backend_of(request).control()
    version = version_of(request, "node")
    spec = await _spec_in(request)
    reference = node_ref(request, request.match_info["id"])
    warnings: list[str] = []
    try:
        consent = read_node_consent(request.query, is_forced=flag(request, "force"))
        warnings = await control.nodes.update(
            reference, version, spec, consent, is_dry_run=is_dry_run
        )
    except SequenceConflictError as error:
        if not attempt_of(request).is_repeat:
            raise
        found = control.nodes.get(reference)
        settle_update(
            error,
            given=version,
            committed=found.asked_version,
            is_wanted=found.spec == spec,
        )
    return warned_response(warnings)


async def remove(request: web.Request) -> web.StreamResponse:
    """Remove a node."""
    control = backend_of(request).control()
    reference = node_ref(request, request.match_info["id"])
    warnings: list[str] = []
    try:
        warnings = await control.nodes.remove(reference, force=flag(request, "force"))
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
        settle_removal(is_committed=is_gone(control.nodes.get, reference))
    return warned_response(warnings)


async def plan_removal(request: web.Request) -> web.StreamResponse:
    """Say which services would lose tasks or data with a node."""
    reference = node_ref(request, request.match_info["id"])
    nodes = backend_of(request).control().nodes
    return json_response({"Warnings": nodes.plan_removal(reference, request.app[CLOCK].wall())})


ROUTES = (
    Route(
        "GET",
        "/nodes",
        list_all,
        "node.list",
        listed("node"),
        place=Place.LEADER,
        retry=Kind.READ,
        consistency=Consistency.FRESH,
        is_local=_may_be_stale,
    ),
    Route(
        "GET",
        "/nodes/{id}",
        inspect,
        "node.inspect",
        NODE,
        place=Place.LEADER,
        retry=Kind.READ,
        consistency=Consistency.FRESH,
        is_local=_may_be_stale,
    ),
    Route(
        "POST",
        "/nodes/{id}/update",
        update,
        "node.update",
        NODE,
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(_spec_in),
        audit_details=_audit_details,
        audited_query=("force",),
    ),
    Route(
        *("POST", "/nodes/v1/{id}/plan", partial(update, is_dry_run=True)),
        *("node.update", NODE),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(_spec_in),
        is_audited=False,
        doc=Doc(
            "Answer as `POST /nodes/{id}/update` would; change nothing.",
            request=dict[str, Any],
            response=UpdateResult,
        ),
    ),
    Route(
        "GET",
        "/nodes/v1/{id}/removal",
        plan_removal,
        "node.remove",
        NODE,
        consistency=Consistency.FRESH,
        doc=Doc("List the warnings that the removal of a node would give.", response=UpdateResult),
    ),
    Route(
        "DELETE",
        "/nodes/{id}",
        remove,
        "node.remove",
        NODE,
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        audited_query=("force",),
    ),
)

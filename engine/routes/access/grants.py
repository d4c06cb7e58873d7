"""The routes of roles and grants."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from engine.gate.policy import Resource
from engine.gate.route import Consistency, Doc, Route
from engine.gate.state import transact, view_of
from engine.gate.targets import whole
from engine.http.requests import json_response
from engine.listing.lists import list_response
from engine.routes.access.common import (
    PREFIX,
    Resources,
    Wire,
    Write,
    created_by,
    decoder,
    removed_by,
    shown,
)
from gotext.timestamps import rfc3339
from manager.access.actions import BUILT_IN_ROLES, GRANTABLE
from manager.control.access.lookup import find_grant, find_role, subject_kind, subject_of
from proto.access.collections import is_within, parse_collection
from proto.objects import Grant, Role

if TYPE_CHECKING:
    from manager.store import View

# ruff: noqa: PLC0415 -- A cluster without users loads none of their code.


class WireRole(Wire, frozen=True):
    """A role."""

    i_d: str
    name: str
    description: str
    is_built_in: bool
    actions: tuple[str, ...]


class WireRoleChange(Wire, frozen=True):
    """New values of a role. `Actions` are added to it; `service.*` stands for all that fit."""

    name: str = ""
    description: str | None = None
    actions: list[str] = msgspec.field(default_factory=list)
    remove_actions: list[str] = msgspec.field(default_factory=list)


class WireGrant(Wire, frozen=True):
    """A grant, with the names of its subject and role."""

    i_d: str
    created_at: str
    subject: str
    subject_kind: str
    role: str
    collection: str


class WireNewGrant(Wire, frozen=True):
    """A new grant; its subject and role are given by their names or IDs."""

    subject: str
    role: str
    collection: str


_role_in = decoder(WireRoleChange)
_grant_in = decoder(WireNewGrant)


def _role_to_json(role: Role) -> WireRole:
    return WireRole(
        i_d=role.id,
        name=role.name,
        description=role.description,
        is_built_in=role.id in BUILT_IN_ROLES,
        actions=role.actions,
    )


async def _lookup_role(request: web.Request, reference: str) -> Resource:
    role = find_role(view_of(request), reference)
    return shown("role", role.id, role.name)


async def list_roles(request: web.Request) -> web.StreamResponse:
    """List the built-in roles, then the custom ones."""
    custom = sorted(view_of(request).roles, key=lambda role: role.name)
    return json_response([_role_to_json(role) for role in (*BUILT_IN_ROLES.values(), *custom)])


async def inspect_role(request: web.Request) -> web.StreamResponse:
    """Describe a role."""
    return json_response(_role_to_json(find_role(view_of(request), request.match_info["id"])))


async def create_role(request: web.Request) -> web.StreamResponse:
    """Create a role."""
    from manager.control.access import grants

    asked = await _role_in(request)
    description = asked.description or ""
    return await created_by(
        request,
        lambda tx, row_id: grants.create_role(tx, row_id, asked.name, description, asked.actions),
    )


async def update_role(request: web.Request) -> web.StreamResponse:
    """Change a role."""
    from manager.control.access import grants

    asked, reference = await _role_in(request), request.match_info["id"]
    await transact(
        request,
        lambda tx: grants.update_role(
            tx, reference, asked.description, added=asked.actions, removed=asked.remove_actions
        ),
    )
    return web.Response(status=204)


async def remove_role(request: web.Request) -> web.StreamResponse:
    """Remove a role."""
    from manager.control.access import grants

    return await removed_by(request, grants.remove_role, find_role)


async def list_actions(_request: web.Request) -> web.StreamResponse:
    """List the actions that a role can have."""
    return json_response(sorted(GRANTABLE))


def _role_details(_request: web.Request, asked: WireRoleChange) -> dict[str, str]:
    return {"added": ",".join(asked.actions), "removed": ",".join(asked.remove_actions)}


def _grant_to_json(view: View, grant: Grant) -> WireGrant:
    subject = subject_of(view, grant.subject_id)
    return WireGrant(
        i_d=grant.id,
        created_at=rfc3339(grant.created_at),
        subject=subject.name,
        subject_kind=subject_kind(subject),
        role=find_role(view, grant.role_id).name,
        collection=grant.collection,
    )


async def _lookup_grant(request: web.Request, reference: str) -> Resource:
    view = view_of(request)
    grant = _grant_to_json(view, find_grant(view, reference))
    name = f"{grant.role} for {grant.subject} on {grant.collection}"
    return Resource("grant", grant.i_d, name, collection=grant.collection)


async def list_grants(request: web.Request) -> web.StreamResponse:
    """List the caller's own grants, and those on the collections whose grants they may list."""
    view, query = view_of(request), request.query
    subtree = parse_collection(query.get("collection") or "/")
    subject, role = query.get("subject", "").lower(), query.get("role", "")
    role_id = find_role(view, role).id if role else ""
    rows = [
        row
        for row in view.grants
        if view.shows(row)
        and is_within(row.collection, subtree)
        and role_id in {"", row.role_id}
        and (
            not subject
            or subject in {row.subject_id, subject_of(view, row.subject_id).name.lower()}
        )
    ]
    rows.sort(key=lambda row: (row.collection, row.created_at, row.id))
    return await list_response(
        request, rows, lambda part: [_grant_to_json(view, row) for row in part]
    )


async def inspect_grant(request: web.Request) -> web.StreamResponse:
    """Describe a grant."""
    view = view_of(request)
    return json_response(_grant_to_json(view, find_grant(view, request.match_info["id"])))


async def create_grant(request: web.Request) -> web.StreamResponse:
    """Create a grant."""
    from manager.control.access import grants

    asked = await _grant_in(request)
    return await created_by(
        request,
        lambda tx, row_id: grants.create_grant(
            tx, row_id, asked.subject, asked.role, asked.collection
        ),
    )


async def remove_grant(request: web.Request) -> web.StreamResponse:
    """Remove a grant."""
    from manager.control.access import grants

    return await removed_by(request, grants.remove_grant, find_grant)


def _name_of_grant(_request: web.Request, asked: WireNewGrant | None) -> str:
    return "" if asked is None else f"{asked.role} for {asked.subject} on {asked.collection}"


ROUTES = (
    *Resources(
        *("role", "/roles", "role", WireRole, _lookup_role, list_roles, inspect_role),
        create=Write(create_role, WireRoleChange, _role_in, _role_details),
        update=Write(update_role, WireRoleChange, _role_in, _role_details),
        remove=remove_role,
    ).routes(),
    Route(
        *("GET", f"{PREFIX}/actions", list_actions, "role.list", whole("role")),
        consistency=Consistency.LOCAL,
        doc=Doc("List the actions that a role can have.", response=list[str]),
    ),
    *Resources(
        *("grant", "/grants", "grant", WireGrant, _lookup_grant, list_grants, inspect_grant),
        create=Write(create_grant, WireNewGrant, _grant_in),
        update=None,
        remove=remove_grant,
        name_of=_name_of_grant,
        filters={
            "subject": "Only the grants of the subject with this name.",
            "role": "Only the grants of this role.",
            "collection": "Only the grants on this collection and below it.",
        },
    ).routes(),
)

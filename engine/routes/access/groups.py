"""The routes of organizations and teams. Members see their own, but not who else is in them."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from engine.gate.policy import Resource
from engine.gate.state import transact, view_of
from engine.http.requests import attempt_of, json_response
from engine.listing.lists import list_response
from engine.routes.access.common import (
    Resources,
    Wire,
    Write,
    created_by,
    decoder,
    removed_by,
    shown,
)
from gotext.timestamps import rfc3339
from manager.control.access.lookup import find_group, group_noun
from proto.objects import Group

if TYPE_CHECKING:
    from manager.control.access.subjects import GroupChange
    from manager.store import View

# ruff: noqa: PLC0415 -- A cluster without users loads none of their code.


class WireGroup(Wire, frozen=True):
    """An organization or a team. The members of an organization include those of its teams."""

    i_d: str
    name: str
    created_at: str
    description: str
    members: list[str]
    external_groups: list[str]


class WireGroupChange(Wire, frozen=True):
    """A change of an organization or team; an external group is `PROVIDER:GROUP`."""

    name: str = ""
    description: str | None = None
    add_members: list[str] = msgspec.field(default_factory=list)
    remove_members: list[str] = msgspec.field(default_factory=list)
    add_external_groups: list[str] = msgspec.field(default_factory=list)
    remove_external_groups: list[str] = msgspec.field(default_factory=list)


_change_in = decoder(WireGroupChange)


def _to_json(view: View, group: Group) -> WireGroup:
    group_ids = (group.id, *view.groups.find_ids("organization_id", group.id))
    rows = (row for group_id in group_ids for row in view.memberships.find("group_id", group_id))
    accounts = (view.accounts.get(row.account_id) for row in rows)
    return WireGroup(
        i_d=group.id,
        name=group.name,
        created_at=rfc3339(group.created_at),
        description=group.description,
        members=sorted({row.name for row in accounts if row is not None and view.shows(row)}),
        external_groups=list(group.external_groups),
    )


async def _change_of(request: web.Request) -> GroupChange:
    from manager.control.access.subjects import GroupChange

    asked = await _change_in(request)
    return GroupChange(
        *(asked.description, asked.add_members, asked.remove_members),
        *(asked.add_external_groups, asked.remove_external_groups),
        is_repeat=attempt_of(request).is_repeat,
    )


def _details(_request: web.Request, asked: WireGroupChange) -> dict[str, str]:
    return {
        "added": ",".join(asked.add_members + asked.add_external_groups),
        "removed": ",".join(asked.remove_members + asked.remove_external_groups),
    }


def _resources(kind: str, path: str, *, is_team: bool) -> Resources:
    find = partial(find_group, is_team=is_team)

    async def lookup(request: web.Request, reference: str) -> Resource:
        group = find(view_of(request), reference)
        return shown(kind, group.id, group.name)

    async def list_all(request: web.Request) -> web.StreamResponse:
        view = view_of(request)
        rows = [
            row for row in view.groups if bool(row.organization_id) == is_team and view.shows(row)
        ]
        rows.sort(key=lambda row: row.name)
        return await list_response(
            request, rows, lambda part: [_to_json(view, row) for row in part]
        )

    async def inspect(request: web.Request) -> web.StreamResponse:
        view = view_of(request)
        return json_response(_to_json(view, find(view, request.match_info["id"])))

    async def create(request: web.Request) -> web.StreamResponse:
        from manager.control.access.subjects import create_group

        name, change = (await _change_in(request)).name, await _change_of(request)
        return await created_by(
            request, lambda tx, row_id: create_group(tx, row_id, name, change, is_team=is_team)
        )

    async def update(request: web.Request) -> web.StreamResponse:
        from manager.control.access.subjects import update_group

        reference, change = request.match_info["id"], await _change_of(request)
        await transact(request, lambda tx: update_group(tx, find(tx, reference), change))
        return web.Response(status=204)

    async def remove(request: web.Request) -> web.StreamResponse:
        from manager.control.access.subjects import delete_group

        return await removed_by(request, lambda tx, text: delete_group(tx, find(tx, text)), find)

    return Resources(
        *(kind, path, group_noun(is_team=is_team), WireGroup, lookup, list_all, inspect),
        create=Write(create, WireGroupChange, _change_in, _details),
        update=Write(update, WireGroupChange, _change_in, _details),
        remove=remove,
    )


ROUTES = (
    *_resources("org", "/orgs", is_team=False).routes(),
    *_resources("team", "/teams", is_team=True).routes(),
)

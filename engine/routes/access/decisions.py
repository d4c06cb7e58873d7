"""The routes that explain a decision, and that show and change the settings of access control."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from engine.consistency.attempts import Kind
from engine.convert.consequences import read_node_consent
from engine.gate.authorize import find_visible
from engine.gate.policy import PUBLIC
from engine.gate.rights import rights_of
from engine.gate.route import Body, Consistency, Doc, Place, Route
from engine.gate.state import transact, view_of
from engine.gate.table import list_declared
from engine.gate.targets import whole
from engine.http.requests import backend_of, flag, json_response
from engine.routes.access.common import PREFIX, Wire, decoder
from manager.access.actions import ADMIN_ONLY, GRANTABLE, OPEN, SELF_SERVICE
from manager.access.places import collection_of_task, collections_of_named
from manager.control.access.lookup import find_account, missing
from manager.control.consequences.check import admit_node_change
from proto.access.collections import ROOT
from proto.errors import InvalidError, NotFoundError
from proto.text import did_you_mean, quoted

if TYPE_CHECKING:
    from manager.store import Transaction

# ruff: noqa: PLC0415 -- A worker loads none of the control API.

_OBJECT_KINDS = frozenset(
    {
        "service",
        "task",
        "stack",
        "container",
        "network",
        "volume",
        "secret",
        "config",
        "image",
        "node",
    }
)
_ACTION_CHARACTERS_MAX = 64


class WireDecision(Wire, frozen=True):
    """A decision. A stack may be in several collections, and needs the action on all of them."""

    is_allowed: bool
    user: str
    action: str
    collections: tuple[str, ...]
    reasons: list[str]


class WireSettings(Wire, frozen=True):
    """Where users have the role Scheduler without a grant."""

    schedule_on_shared: bool | None = None
    schedule_on_managers: bool | None = None


_settings_in = decoder(WireSettings)


async def check(request: web.Request) -> web.StreamResponse:
    """Say whether an account has an action on an object, and why."""
    from manager.access.explain import explain

    view, query = view_of(request), request.query
    account = find_account(view, query.get("user") or rights_of(request).account_id)
    action, known = query.get("action", ""), GRANTABLE | OPEN | SELF_SERVICE | ADMIN_ONLY
    if action not in known:
        hint = did_you_mean(action[:_ACTION_CHARACTERS_MAX], sorted(known))
        raise InvalidError(f"unknown action {quoted(action)}: see swarm role actions{hint}")
    collections = await _collections_of(request, action, query.get("object") or ROOT)
    answers = [explain(view, account, action, path) for path in collections]
    return json_response(
        WireDecision(
            is_allowed=all(is_allowed for is_allowed, _ in answers),
            user=account.name,
            action=action,
            collections=collections,
            reasons=list(dict.fromkeys(reason for _, reasons in answers for reason in reasons)),
        )
    )


async def _collections_of(request: web.Request, action: str, text: str) -> tuple[str, ...]:
    """Find a collection, `KIND/NAME`, or the name of an object of the action's kind."""
    from manager.control.access.collections import find_collection

    view = view_of(request)
    if text.startswith("/"):
        return (find_collection(view, text).id,)
    kind, _, name = text.partition("/")
    if kind not in _OBJECT_KINDS or not name:
        kind, name = action.partition(".")[0], text
    if kind not in _OBJECT_KINDS:
        raise InvalidError(
            f"cannot tell what {quoted(text)} is: use the path of a collection, or KIND/NAME such "
            "as service/web"
        )
    routes = list_declared(request.app)
    target = next(route.resource for route in routes if route.action == f"{kind}.inspect")
    try:
        resource = await find_visible(request, target, name)
    except NotFoundError:
        # The container of a task may be on another node.
        task = (
            backend_of(request).control().tasks.of_container(name) if kind == "container" else None
        )
        if task is None or not view.shows(task):
            raise
        return (collection_of_task(view, task),)
    if resource.collection is not None:
        return (ROOT if resource.collection == PUBLIC else resource.collection,)
    found = collections_of_named(view, kind, resource.id, resource.name)
    if not found and kind == "stack":
        raise missing(kind, name)
    return found or (ROOT,)


async def inspect_settings(request: web.Request) -> web.StreamResponse:
    """Show the settings."""
    settings = view_of(request).access_settings
    return json_response(
        WireSettings(
            schedule_on_shared=settings.schedules_on_shared,
            schedule_on_managers=settings.schedules_on_managers,
        )
    )


async def update_settings(request: web.Request) -> web.StreamResponse:
    """Change the settings that the request has."""
    from manager.control.nodes.evictions import find_evictions, settle_nodes

    asked = await _settings_in(request)
    values = {
        "schedules_on_shared": asked.schedule_on_shared,
        "schedules_on_managers": asked.schedule_on_managers,
    }

    consent = read_node_consent(request.query, is_forced=flag(request, "force"))

    def change(tx: Transaction) -> list[str]:
        before = settle_nodes(tx)
        given = {name: value for name, value in values.items() if value is not None}
        settings = msgspec.structs.replace(tx.access_settings, **given)
        if settings.version:
            tx.update(settings)
        else:
            tx.create(settings)
        return admit_node_change(tx, "the access setting", find_evictions(before, tx), consent)

    warnings = await transact(request, change)
    return json_response({"Warnings": warnings}) if warnings else web.Response(status=204)


def _details(_request: web.Request, asked: WireSettings) -> dict[str, str]:
    given = msgspec.structs.asdict(asked).items()
    return {
        name.replace("_", "-"): str(value).lower() for name, value in given if value is not None
    }


ROUTES = (
    Route(
        *("GET", f"{PREFIX}/check", check, "access.check", whole("access")),
        consistency=Consistency.FRESH,
        doc=Doc(
            "Explain whether an account has an action on an object.",
            query={
                "user": "The account; by default the caller. Only administrators may name others.",
                "action": "The action, such as service.update.",
                "object": "A collection's path, KIND/NAME, or a name of the action's kind.",
            },
            response=WireDecision,
        ),
    ),
    Route(
        *("GET", f"{PREFIX}/settings", inspect_settings, "access.inspect", whole("access")),
        consistency=Consistency.FRESH,
        doc=Doc("Show the settings of access control.", response=WireSettings),
    ),
    Route(
        *("POST", f"{PREFIX}/settings", update_settings, "access.update", whole("access")),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(_settings_in),
        audit_details=_details,
        audited_query=("force",),
        doc=Doc(
            "Change the settings of access control. If that evicts tasks, the status is 200 and "
            "`Warnings` names their services.",
            query={"force": "Also if tasks with local volumes have to stop."},
            request=WireSettings,
            status=204,
        ),
    ),
)

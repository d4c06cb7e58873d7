"""The routes of users and service accounts. A user who is no administrator sees only themselves."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, override

from aiohttp import web

from engine.consistency.attempts import Kind
from engine.gate.policy import Resource
from engine.gate.rights import rights_of
from engine.gate.route import Body, Consistency, Doc, Place, Route
from engine.gate.state import transact, view_of
from engine.gate.targets import whole
from engine.http.requests import flag, json_response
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
from manager.access.places import own_collection
from manager.control.access.lookup import account_noun, find_account
from proto.access.collections import ROOT, parse_collection
from proto.errors import InvalidError
from proto.objects import Account

if TYPE_CHECKING:
    from manager.control.access.subjects import AccountChange
    from manager.store import Transaction, View

# ruff: noqa: PLC0415 -- A cluster without users loads none of their code.


class WireAccount(Wire, frozen=True):
    """An account. `Groups` names its organizations and teams."""

    i_d: str
    name: str
    created_at: str
    description: str
    is_admin: bool
    is_disabled: bool
    default_collection: str
    has_password: bool
    has_t_o_t_p: bool
    provider: str
    groups: list[str]


class WireAccountChange(Wire, frozen=True):
    """New values of an account; `Name` counts only for a new one."""

    name: str = ""
    description: str | None = None
    is_admin: bool | None = None
    is_disabled: bool | None = None
    default_collection: str | None = None
    password: str | None = None

    @override
    def __repr__(self) -> str:
        """Hide the password."""
        return f"WireAccountChange(name={self.name!r})"


class WirePermission(Wire, frozen=True):
    """The caller's actions on a collection, and if they are inherited, on all below it."""

    collection: str
    is_inherited: bool
    actions: list[str]


class WireCaller(Wire, frozen=True, omit_defaults=True):
    """The caller. `ID` is empty for an administrator without an account."""

    i_d: str
    name: str
    is_admin: bool
    default_collection: str
    permissions: list[WirePermission] | None = None


class WireDefault(Wire, frozen=True):
    """The collection for the caller's new objects; empty for their private one."""

    default_collection: str = ""


_change_in = decoder(WireAccountChange)
_default_in = decoder(WireDefault)


def _to_json(view: View, account: Account) -> WireAccount:
    from manager.access.resolve import subjects_of

    groups = (view.groups.get(row_id) for row_id in subjects_of(view, account.id))
    provider = view.providers.get(account.provider_id)
    own = ROOT if account.is_admin else own_collection(account)
    return WireAccount(
        i_d=account.id,
        name=account.name,
        created_at=rfc3339(account.created_at),
        description=account.description,
        is_admin=account.is_admin,
        is_disabled=account.is_disabled,
        default_collection=account.default_collection or own,
        has_password=bool(account.password_hash),
        has_t_o_t_p=bool(account.totp_secret),
        provider=account.provider_id if provider is None else provider.name,
        groups=sorted(group.name for group in groups if group is not None),
    )


async def _change_of(request: web.Request) -> AccountChange:
    from manager.control.access.subjects import AccountChange

    asked, password_hash = await _change_in(request), None
    if asked.password is not None:
        from engine.gate.credentials.passwords import hash_password

        password_hash = await hash_password(asked.password)
    return AccountChange(
        asked.description,
        asked.is_admin,
        asked.is_disabled,
        asked.default_collection,
        password_hash,
    )


def _details(_request: web.Request, asked: WireAccountChange) -> dict[str, str]:
    flags = {"admin": asked.is_admin, "disabled": asked.is_disabled}
    return {
        **{name: str(value).lower() for name, value in flags.items() if value is not None},
        "password": "" if asked.password is None else "set",
        "default-collection": asked.default_collection or "",
    }


def _resources(kind: str, path: str, *, is_service: bool) -> Resources:
    find = partial(find_account, is_service=is_service)

    async def lookup(request: web.Request, reference: str) -> Resource:
        account = find(view_of(request), reference)
        return shown(kind, account.id, account.name)

    async def list_all(request: web.Request) -> web.StreamResponse:
        view = view_of(request)
        rows = [row for row in view.accounts if row.is_service == is_service and view.shows(row)]
        rows.sort(key=lambda row: row.name)
        return await list_response(
            request, rows, lambda part: [_to_json(view, row) for row in part]
        )

    async def inspect(request: web.Request) -> web.StreamResponse:
        view = view_of(request)
        return json_response(_to_json(view, find(view, request.match_info["id"])))

    async def create(request: web.Request) -> web.StreamResponse:
        from manager.control.access.subjects import create_account

        name, change = (await _change_in(request)).name, await _change_of(request)
        return await created_by(
            request,
            lambda tx, row_id: create_account(tx, row_id, name, change, is_service=is_service),
        )

    async def update(request: web.Request) -> web.StreamResponse:
        from manager.control.access.subjects import update_account

        reference, change = request.match_info["id"], await _change_of(request)
        await transact(request, lambda tx: update_account(tx, find(tx, reference), change))
        return web.Response(status=204)

    async def remove(request: web.Request) -> web.StreamResponse:
        from manager.control.access.subjects import delete_account

        return await removed_by(request, lambda tx, text: delete_account(tx, find(tx, text)), find)

    return Resources(
        *(kind, path, account_noun(is_service=is_service), WireAccount, lookup, list_all, inspect),
        create=Write(create, WireAccountChange, _change_in, _details),
        update=Write(update, WireAccountChange, _change_in, _details),
        remove=remove,
    )


async def inspect_self(request: web.Request) -> web.StreamResponse:
    """Describe the caller."""
    rights = rights_of(request)
    permissions = [
        WirePermission(collection=path, is_inherited=is_inherited, actions=sorted(actions))
        for is_inherited, granted in ((True, rights.inherited), (False, rights.exact))
        for path, actions in sorted(granted.items())
    ]
    return json_response(
        WireCaller(
            i_d=rights.account_id,
            name=rights.name,
            is_admin=rights.is_admin,
            default_collection=rights.default_collection,
            permissions=permissions if flag(request, "permissions") else None,
        )
    )


async def set_default(request: web.Request) -> web.StreamResponse:
    """Set the caller's default collection, which Docker's client cannot name in most commands."""
    from manager.control.access.collections import find_collection
    from manager.control.access.subjects import AccountChange, update_account

    text, account_id = (
        (await _default_in(request)).default_collection,
        rights_of(request).account_id,
    )
    if not account_id:
        raise InvalidError("only a user has a default collection: use --collection instead")

    def change(tx: Transaction) -> None:
        path = find_collection(tx, parse_collection(text)).id if text else ""
        update_account(tx, find_account(tx, account_id), AccountChange(default_collection=path))

    await transact(request, change)
    return web.Response(status=204)


ROUTES = (
    *_resources("user", "/users", is_service=False).routes(),
    *_resources("account", "/service-accounts", is_service=True).routes(),
    Route(
        *("GET", f"{PREFIX}/self", inspect_self, "user.inspect", whole("user")),
        consistency=Consistency.FRESH,
        doc=Doc(
            "Describe the caller.",
            query={"permissions": "With 1, list their actions; an administrator has all."},
            response=WireCaller,
        ),
    ),
    Route(
        *("POST", f"{PREFIX}/self/update", set_default, "user.set-default", whole("user")),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(_default_in),
        doc=Doc("Set the caller's default collection.", request=WireDefault, status=204),
    ),
)

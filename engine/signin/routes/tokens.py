"""Creates, lists and revokes API tokens."""

from __future__ import annotations

from aiohttp import web

from engine.consistency.repeats import is_gone, settle_removal
from engine.convert import signin as wire
from engine.gate.policy import Resource
from engine.gate.visibility import visibility_of
from engine.http.requests import RNG, attempt_of, backend_of, body_decoder, json_response
from engine.routes.cluster.clients import creator_of
from gotext.timestamps import rfc3339
from manager.control.access import tokens
from manager.store import View
from proto.errors import NotFoundError
from proto.ids import new_id
from proto.objects import ApiToken
from proto.world import get_world


def _to_json(view: View, row: ApiToken, text: str = "", credential: str = "") -> wire.WireToken:
    account = view.accounts.get(row.account_id)
    return wire.WireToken(
        i_d=row.id,
        name=row.name,
        account="" if account is None else account.name,
        created_at=rfc3339(row.created_at),
        expires_at=rfc3339(row.expires_at),
        is_session=row.is_session,
        actions=row.actions,
        collections=row.collections,
        token=text,
        is_current=credential == f"token:{row.id}",
    )


async def lookup(request: web.Request, reference: str) -> Resource:
    """Find a token that the caller manages, for the gate."""
    view = backend_of(request).control().view()
    row = tokens.find_token(view, creator_of(request), reference)
    return Resource("token", row.id, row.name or "session")


async def list_all(request: web.Request) -> web.StreamResponse:
    """List the caller's tokens; for an administrator, everybody's."""
    view, creator = backend_of(request).control().view(), creator_of(request)
    visibility_of(request)  # Tokens are filtered by their owner, not by a collection.
    rows = view.tokens if creator.is_admin else view.tokens.find("account_id", creator.account_id)
    listed = [_to_json(view, row, credential=creator.credential) for row in rows]
    return json_response(sorted(listed, key=lambda row: (row.account, row.name, row.created_at)))


async def create(request: web.Request) -> web.StreamResponse:
    """Create a token, and show its secret this once."""
    given, rng = await body_decoder(wire.WireTokenRequest)(request), request.app[RNG]
    seconds = tokens.TOKEN_SECONDS_DEFAULT if given.expiry_seconds is None else given.expiry_seconds
    asked = tokens.TokenRequest(
        given.name, given.account, seconds, given.roles, given.actions, given.collections
    )
    new = tokens.NewToken.drawn(
        attempt_of(request).object_id or new_id(rng), get_world().secure_rng
    )
    control = backend_of(request).control().signin
    row = await control.commit(tokens.create_token, creator_of(request), asked, new)
    return json_response(_to_json(control.view(), row, new.text), 201)


async def remove(request: web.Request) -> web.StreamResponse:
    """Revoke a token."""
    control, creator = backend_of(request).control().signin, creator_of(request)
    reference = request.match_info["id"]
    try:
        await control.commit(
            lambda tx: tokens.remove_token(tx, tokens.find_token(tx, creator, reference))
        )
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
        view = control.view()
        settle_removal(
            is_committed=is_gone(lambda name: tokens.find_token(view, creator, name), reference)
        )
    return web.Response(status=204)

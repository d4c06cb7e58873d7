"""Users change their own password and second factor."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

from aiohttp import web

from engine.convert import signin as wire
from engine.gate.call import principal_of
from engine.gate.credentials.passwords import check_password, hash_password
from engine.gate.policy import Resource
from engine.http.requests import backend_of, body_decoder, json_response
from engine.signin.routes.proofs import attempt, code_attempt, proved
from manager.control.access.token_creators import account_named
from manager.control.signin import logins, totp
from proto.errors import PreconditionError, UnauthorizedError
from proto.objects import Account
from proto.world import get_world


def _own_account(request: web.Request) -> Account:
    principal = principal_of(request)
    if principal.kind != "user":
        raise PreconditionError(
            "this caller is not a user: sign in first, with: swarm context login"
        )
    account = account_named(backend_of(request).control().view(), principal.id)
    if account.is_service or account.provider_id:
        raise PreconditionError(f"{account.name} does not sign in with a password of this cluster")
    return account


@contextlib.asynccontextmanager
async def _proving(request: web.Request, password: str) -> AsyncIterator[Account]:
    """Verify the caller's password, with the rate limits of signing in."""
    account = _own_account(request)
    with attempt(request, account.name) as penalty:
        try:
            await proved(account, password, penalty)
        except UnauthorizedError:
            raise UnauthorizedError("the current password is wrong") from None
        yield account


async def change_password(request: web.Request) -> web.StreamResponse:
    """Change the caller's password."""
    asked = await body_decoder(wire.WirePasswordChange)(request)
    control, credential = backend_of(request).control().signin, principal_of(request).credential
    check_password(asked.new_password)
    async with _proving(request, asked.password) as account:
        password_hash = await hash_password(asked.new_password)
        await control.commit(logins.change_password, account, password_hash, credential)
    return web.Response(status=204)


async def begin_totp(request: web.Request) -> web.StreamResponse:
    """Create a key, which counts once it is confirmed."""
    asked, secret = (
        await body_decoder(wire.WireProof)(request),
        totp.new_secret(get_world().secure_rng),
    )
    async with _proving(request, asked.password) as account:
        await backend_of(request).control().signin.commit(logins.begin_totp, account, secret)
    return json_response(wire.WireTotpKey(secret, totp.setup_uri(secret, account.name)))


async def confirm_totp(request: web.Request) -> web.StreamResponse:
    """Enable the new key."""
    asked, account = await body_decoder(wire.WireProof)(request), _own_account(request)
    control = backend_of(request).control().signin
    with attempt(request, account.name):
        await control.commit(
            lambda tx: logins.confirm_totp(tx, account_named(tx, account.id), asked.code)
        )
    return web.Response(status=204)


async def disable_totp(request: web.Request) -> web.StreamResponse:
    """Remove the caller's key."""
    asked, control = await body_decoder(wire.WireProof)(request), backend_of(request).control()
    async with _proving(request, asked.password) as account:
        with code_attempt(request, account, asked.code):
            await control.signin.commit(logins.disable_totp, account, asked.code)
    return web.Response(status=204)


async def lookup_user(request: web.Request, reference: str) -> Resource:
    """Find a user for the gate."""
    account = account_named(backend_of(request).control().view(), reference)
    return Resource("user", account.id, account.name)


async def reset_totp(request: web.Request) -> web.StreamResponse:
    """Remove the key of a user who has lost it."""
    control, reference = backend_of(request).control().signin, request.match_info["id"]
    await control.commit(lambda tx: logins.reset_totp(tx, account_named(tx, reference)))
    return web.Response(status=204)

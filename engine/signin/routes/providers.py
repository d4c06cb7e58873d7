"""Administrators configure identity providers."""

from __future__ import annotations

import msgspec
from aiohttp import web

from engine.consistency.repeats import is_gone, settle_removal
from engine.convert import signin as wire
from engine.convert.consequences import read_consent
from engine.gate.policy import Resource
from engine.http.requests import (
    CLOCK,
    RNG,
    attempt_of,
    backend_of,
    body_decoder,
    flag,
    json_response,
)
from engine.signin.outbound import talking_to
from engine.signin.routes.proofs import oidc_client_of
from gotext.timestamps import rfc3339
from manager.control.signin import providers
from proto.errors import InvalidError, NotFoundError, ProviderError
from proto.ids import new_id
from proto.objects import IdentityProvider

_RENAMED = {
    "type": "kind",
    "u_r_l": "url",
    "c_a": "ca_pem",
    "client_i_d": "client_id",
    "bind_d_n": "bind_dn",
}
_FIELDS = {name: _RENAMED.get(name, name) for name in wire.WireProviderSpec.__struct_fields__}


def _to_json(row: IdentityProvider) -> wire.WireProvider:
    shown = {name: getattr(row, field) for name, field in _FIELDS.items() if name != "secret"}
    dates = rfc3339(row.created_at), rfc3339(row.updated_at)
    return wire.WireProvider(row.id, *dates, bool(row.secret), wire.WireProviderSpec(**shown))


async def _changed(request: web.Request, old: IdentityProvider) -> IdentityProvider:
    asked = await body_decoder(wire.WireProviderSpec)(request)
    given = {field: getattr(asked, name) for name, field in _FIELDS.items()}
    changes = {field: value for field, value in given.items() if value is not None}
    return providers.completed(msgspec.structs.replace(old, **changes))


async def _try_out(request: web.Request, row: IdentityProvider) -> None:
    """Reject settings with which the leader cannot use the provider."""
    is_wanted = "check" not in request.query or flag(request, "check")
    try:
        if row.kind == "ldap":
            from engine.signin import ldap  # noqa: PLC0415 -- only with an LDAP provider

            ldap.check_filters(row)
            if is_wanted:
                async with ldap.connected(row) as directory, talking_to(row):
                    await directory.check_bases()
        elif is_wanted:
            await oidc_client_of(request).check(row, request.app[CLOCK].wall())
    except ProviderError as error:
        raise InvalidError(
            f"the identity provider {row.name} does not work: {error.message}"
        ) from None


def _named(request: web.Request, reference: str) -> IdentityProvider:
    return providers.find_provider(backend_of(request).control().view(), reference)


async def lookup(request: web.Request, reference: str) -> Resource:
    """Find a provider for the gate."""
    row = _named(request, reference)
    return Resource("provider", row.id, row.name)


async def list_all(request: web.Request) -> web.StreamResponse:
    """List the providers."""
    rows = backend_of(request).control().view().providers
    return json_response([_to_json(row) for row in sorted(rows, key=lambda row: row.name)])


async def inspect(request: web.Request) -> web.StreamResponse:
    """Return a provider."""
    return json_response(_to_json(_named(request, request.match_info["id"])))


def _check_consent(
    request: web.Request, old: IdentityProvider | None, new: IdentityProvider
) -> None:
    view = backend_of(request).control().view()
    providers.refuse_open_sign_in(view, old, new, read_consent(request.query))


async def create(request: web.Request) -> web.StreamResponse:
    """Add a provider."""
    row_id = attempt_of(request).object_id or new_id(request.app[RNG])
    row = await _changed(request, IdentityProvider(id=row_id))
    _check_consent(request, None, row)
    await _try_out(request, row)
    await backend_of(request).control().signin.commit(providers.create_provider, row)
    return json_response(_to_json(_named(request, row.id)), 201)


async def update(request: web.Request) -> web.StreamResponse:
    """Change a provider."""
    old = _named(request, request.match_info["id"])
    row = await _changed(request, old)
    providers.check_update(old, row)
    _check_consent(request, old, row)
    await _try_out(request, row)
    await backend_of(request).control().signin.commit(providers.update_provider, row)
    return web.Response(status=204)


async def remove(request: web.Request) -> web.StreamResponse:
    """Remove a provider."""
    reference = request.match_info["id"]
    try:
        await backend_of(request).control().signin.commit(providers.remove_provider, reference)
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
        settle_removal(is_committed=is_gone(lambda name: _named(request, name), reference))
    return web.Response(status=204)

"""The handlers of the routes for image policies."""

from __future__ import annotations

from aiohttp import web

from engine.gate.rights import rights_of
from engine.gate.state import transact, view_of
from engine.http.requests import attempt_of, body_decoder, json_response
from gotext.timestamps import rfc3339
from manager.trust import policies
from proto.access.collections import COLLECTION_PARAMETER, ROOT, parse_collection
from proto.errors import InvalidError, NotFoundError
from proto.images.signatures.keys import fingerprint, load_public_keys
from proto.images.trust import POLICY_KINDS, PolicyChange, PolicySpec, WireKey, WirePolicy
from proto.objects import TrustPolicy
from proto.text import quoted


def _collection(request: web.Request) -> str:
    return parse_collection(request.query.get(COLLECTION_PARAMETER) or ROOT)


def _to_json(row: TrustPolicy) -> WirePolicy:
    return WirePolicy(
        collection=row.collection,
        kind=policies.kind_of(row),
        keys=tuple(
            WireKey(fingerprint=fingerprint(load_public_keys(pem, "the key")[0]), pem=pem)
            for pem in row.keys
        ),
        max_severity=row.max_severity,
        warn_only=row.is_warn_only,
        authority=row.authority,
        updated_at=rfc3339(row.updated_at),
    )


async def list_all(request: web.Request) -> web.StreamResponse:
    """List the policies that apply in the caller's collections."""
    rows = policies.visible_policies(view_of(request), rights_of(request))
    return json_response([_to_json(row) for row in rows])


async def require(request: web.Request) -> web.StreamResponse:
    """Set a collection's policies."""
    spec = policies.checked_spec(await body_decoder(PolicySpec)(request))
    collection = _collection(request)
    warnings = await transact(request, lambda tx: policies.require(tx, collection, spec))
    return json_response(PolicyChange(warnings=tuple(warnings)))


async def remove(request: web.Request) -> web.StreamResponse:
    """Remove a collection's policies, or the one of a kind."""
    collection, kind = _collection(request), request.query.get("kind", "")
    if kind and kind not in POLICY_KINDS:
        raise InvalidError(f"invalid kind {quoted(kind)}: use {' or '.join(POLICY_KINDS)}")
    kinds = (kind,) if kind else POLICY_KINDS
    try:
        await transact(request, lambda tx: policies.remove(tx, collection, kinds))
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
    return web.Response(status=204)

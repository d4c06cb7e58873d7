"""The handlers for alerts and silences."""

from __future__ import annotations

from aiohttp import web

from engine.gate.rights import rights_of
from engine.gate.state import transact, view_of
from engine.http.requests import CLOCK, attempt_of, backend_of, body_decoder, flag, json_response
from manager.alerts.messages import convert_alert, format_time
from manager.alerts.silences import add_silence, remove_silence
from manager.store.silences import find_silence_end
from proto.errors import NotFoundError
from proto.monitoring.alertwire import SilenceSpec, WireSilence
from proto.objects import Alert, AlertSilence

_LIST = "alert.list"


def _convert_silence(row: AlertSilence) -> WireSilence:
    return WireSilence(
        object=row.subject,
        collection=row.collection,
        until=format_time(row.until),
        author=row.author,
    )


async def list_alerts(request: web.Request) -> web.StreamResponse:
    """List the alerts of the caller's collections, with those that only this manager has."""
    view, rights, now = view_of(request), rights_of(request), request.app[CLOCK].wall()
    shows_all, silences = flag(request, "all"), list(view.table(AlertSilence))
    rows = [
        row
        for row in (*view.table(Alert), *backend_of(request).control().local_alerts.values())
        if (shows_all or not row.resolved_at) and rights.allows(_LIST, row.collection)
    ]
    return json_response(
        [
            convert_alert(row, 0.0 if row.resolved_at else find_silence_end(silences, row, now))
            for row in sorted(rows, key=lambda row: (-row.since, row.id))
        ]
    )


async def list_silences(request: web.Request) -> web.StreamResponse:
    """List the silences of the caller's collections."""
    rights, now = rights_of(request), request.app[CLOCK].wall()
    rows = sorted(view_of(request).table(AlertSilence), key=lambda row: row.id)
    return json_response(
        [_convert_silence(r) for r in rows if r.until > now and rights.allows(_LIST, r.collection)]
    )


async def silence(request: web.Request) -> web.StreamResponse:
    """Silence an object."""
    spec = await body_decoder(SilenceSpec)(request)
    row = await transact(request, lambda tx: add_silence(tx, spec.object, spec.seconds))
    return json_response(_convert_silence(row))


async def unsilence(request: web.Request) -> web.StreamResponse:
    """End the silence of an object."""
    try:
        await transact(request, lambda tx: remove_silence(tx, request.query.get("object", "")))
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
    return web.Response(status=204)

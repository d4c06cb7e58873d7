"""The handlers for channels, the heartbeat and the allowed targets."""

from __future__ import annotations

from aiohttp import web

from engine.gate.rights import collection_for, rights_of
from engine.gate.state import transact, view_of
from engine.http.requests import CLOCK, RNG, attempt_of, backend_of, body_decoder, json_response
from manager.access.channels import explain_suspension
from manager.alerts import channels
from manager.alerts.messages import create_test_notice, format_time
from manager.alerts.notices import find_notices
from manager.alerts.targets import WEBHOOK, classify_url
from manager.control.registry.targets import parse_url
from manager.controllers.alerts.sending import check_url, send_notices
from manager.controllers.webhook import call_url
from manager.store import Transaction
from proto.errors import NotFoundError, ProviderError, UnavailableError
from proto.ids import new_id
from proto.monitoring.alertwire import (
    ChannelSpec,
    CreatedChannel,
    SettingsChange,
    WireChannel,
    WireSettings,
    check_channel_name,
)
from proto.objects import Alert, AlertChannel, AlertSilence
from proto.world import draw_secret

_KEY_BYTES = 32


async def list_channels(request: web.Request) -> web.StreamResponse:
    """List the channels of the caller's collections."""
    view, rights, now = view_of(request), rights_of(request), request.app[CLOCK].wall()
    alerts, silences = view.table(Alert), list(view.table(AlertSilence))
    rows = [
        WireChannel(
            id=row.id,
            name=row.name,
            kind=classify_url(row.url),
            collection=row.collection,
            pending=len(find_notices(row, alerts, silences, now)),
            last_sent_at=format_time(row.last_sent_at),
            last_error=explain_suspension(view, row) or row.error,
            author=row.author,
            logs=channels.may_get_logs(view, row),
        )
        for row in view.table(AlertChannel)
        if rights.allows("channel.list", row.collection)
    ]
    return json_response(sorted(rows, key=lambda row: row.name))


async def create(request: web.Request) -> web.StreamResponse:
    """Add a channel; a webhook gets a key for its signatures."""
    spec, rng = await body_decoder(ChannelSpec)(request), request.app[RNG]
    check_channel_name(spec.name)
    rights = rights_of(request)
    channel = AlertChannel(
        id=attempt_of(request).object_id or new_id(rng),
        name=spec.name,
        collection=collection_for(request, "channel.create"),
        url=spec.url,
        signing_key=draw_secret(_KEY_BYTES).hex() if classify_url(spec.url) == WEBHOOK else "",
        is_restricted=not rights.is_admin,
        author=rights.name,
        has_logs=spec.logs,
        reader_id=rights.account_id,
    )
    # First, since Apprise reads the files that a URL names.
    channels.check_target(backend_of(request).control().view(), channel)
    await check_url(channel)
    stored = await transact(request, lambda tx: channels.add_channel(tx, channel))
    return json_response(CreatedChannel(id=stored.id, signing_key=stored.signing_key), 201)


async def remove(request: web.Request) -> web.StreamResponse:
    """Remove a channel."""

    def delete(tx: Transaction) -> None:
        channel = channels.find_channel(tx, request.match_info["name"], "channel.remove")
        tx.delete(AlertChannel, channel.id)

    try:
        await transact(request, delete)
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
    return web.Response(status=204)


async def send_test(request: web.Request) -> web.StreamResponse:
    """Send a test message from the leader, which also sends the alerts."""
    name = request.match_info["name"]
    channel = await transact(request, lambda tx: channels.find_channel(tx, name, "channel.test"))
    notice = create_test_notice(channel, new_id(request.app[RNG]), request.app[CLOCK].wall())
    try:
        await send_notices(backend_of(request).control().view(), channel, (notice,))
    except UnavailableError as error:
        raise ProviderError(f"channel {channel.name} has failed: {error.message}") from error
    await transact(request, lambda tx: channels.record_attempt(tx, channel.id, ""))
    return web.Response(status=204)


async def inspect_settings(request: web.Request) -> web.StreamResponse:
    """Describe the settings."""
    settings = channels.get_settings(backend_of(request).control().view())
    url = settings.heartbeat_url
    return json_response(
        WireSettings(
            heartbeat=url and parse_url(url).origin,
            heartbeat_error=settings.heartbeat_error,
            allowed_targets=settings.targets,
        )
    )


async def configure(request: web.Request) -> web.StreamResponse:
    """Change the settings. A heartbeat is stored only if its monitor answers."""
    change, is_repeat = await body_decoder(SettingsChange)(request), attempt_of(request).is_repeat
    if change.heartbeat_url:
        parse_url(change.heartbeat_url)
        try:
            await call_url(change.heartbeat_url)
        except UnavailableError as error:
            raise ProviderError(f"the heartbeat was not set: {error.message}") from error
    await transact(request, lambda tx: channels.change_settings(tx, change, is_repeat=is_repeat))
    return await inspect_settings(request)

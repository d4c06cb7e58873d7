"""The API's routes for alerts. Their handlers are loaded at the first request."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from aiohttp import web

from engine.consistency.attempts import Kind
from engine.gate.route import Body, Consistency, Doc, Place, Route
from engine.gate.targets import SWARM, created, listed, whole
from engine.http.requests import body_decoder
from proto.late import LateName, call_late
from proto.monitoring.alertwire import (
    ALERTS_PATH,
    CHANNELS_PATH,
    SETTINGS_PATH,
    SILENCES_PATH,
    ChannelSpec,
    CreatedChannel,
    SettingsChange,
    SilenceSpec,
    WireAlert,
    WireChannel,
    WireSettings,
    WireSilence,
)
from proto.parsing.names import is_name

if TYPE_CHECKING:
    import engine.observability.alerts.alerts
    import engine.observability.alerts.channels
else:
    engine = LateName("engine")

_BODY_BYTES_MAX = 256 * 1024
_CHANNEL = f"{CHANNELS_PATH}/{{name}}"


def _describe_silence(_request: web.Request, spec: SilenceSpec) -> Mapping[str, str]:
    return {"object": spec.object, "seconds": f"{spec.seconds:g}"}


def _hide_invalid(name: str) -> str:
    """Keep a URL that was given as a name out of the audit log."""
    return name if is_name(name) else ""


def _name_new_channel(_request: web.Request, spec: ChannelSpec | None) -> str:
    return "" if spec is None else _hide_invalid(spec.name)


def _describe_channel(request: web.Request, _body: object) -> Mapping[str, str]:
    return {"channel": _hide_invalid(request.match_info["name"])}


ROUTES = (
    Route(
        *("GET", ALERTS_PATH, call_late(engine.observability.alerts.alerts.list_alerts)),
        *("alert.list", listed("alert")),
        consistency=Consistency.FRESH,
        doc=Doc(
            "List the alerts, newest first.",
            query={"all": "With 1, also those that are resolved."},
            response=list[WireAlert],
        ),
    ),
    Route(
        *("GET", SILENCES_PATH, call_late(engine.observability.alerts.alerts.list_silences)),
        *("alert.list", listed("alert")),
        consistency=Consistency.FRESH,
        doc=Doc("List the silences.", response=list[WireSilence]),
    ),
    Route(
        *("POST", SILENCES_PATH, call_late(engine.observability.alerts.alerts.silence)),
        *("alert.silence", whole("alert")),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(body_decoder(SilenceSpec), _BODY_BYTES_MAX),
        audit_details=_describe_silence,
        doc=Doc("Silence the alerts of an object.", request=SilenceSpec, response=WireSilence),
    ),
    Route(
        *("DELETE", SILENCES_PATH, call_late(engine.observability.alerts.alerts.unsilence)),
        *("alert.silence", whole("alert")),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        audited_query=("object",),
        doc=Doc("End a silence.", query={"object": "Such as `node/w1`."}, status=204),
    ),
    Route(
        *("GET", CHANNELS_PATH, call_late(engine.observability.alerts.channels.list_channels)),
        *("channel.list", listed("channel")),
        consistency=Consistency.FRESH,
        doc=Doc("List the channels, without their URLs.", response=list[WireChannel]),
    ),
    Route(
        *("POST", CHANNELS_PATH, call_late(engine.observability.alerts.channels.create)),
        *("channel.create", created("channel", _name_new_channel)),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(body_decoder(ChannelSpec), _BODY_BYTES_MAX),
        audited_query=("collection",),
        doc=Doc(
            "Add a channel.",
            query={"collection": "The collection whose alerts it gets."},
            request=ChannelSpec,
            response=CreatedChannel,
            status=201,
        ),
    ),
    Route(
        *("DELETE", _CHANNEL, call_late(engine.observability.alerts.channels.remove)),
        *("channel.remove", whole("channel")),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        audit_details=_describe_channel,
        doc=Doc("Remove a channel.", status=204),
    ),
    Route(
        *("POST", f"{_CHANNEL}/test", call_late(engine.observability.alerts.channels.send_test)),
        *("channel.test", whole("channel")),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        audit_details=_describe_channel,
        doc=Doc("Send a test message to a channel.", status=204),
    ),
    Route(
        *("GET", SETTINGS_PATH, call_late(engine.observability.alerts.channels.inspect_settings)),
        *("alert.configure", SWARM),
        consistency=Consistency.FRESH,
        doc=Doc("Describe the heartbeat and the allowed targets.", response=WireSettings),
    ),
    Route(
        *("POST", SETTINGS_PATH, call_late(engine.observability.alerts.channels.configure)),
        *("alert.configure", SWARM),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(body_decoder(SettingsChange), _BODY_BYTES_MAX),
        doc=Doc(
            "Set the heartbeat, which is sent at once, or change the targets that teams may use.",
            request=SettingsChange,
            response=WireSettings,
        ),
    ),
)

"""The JSON of the API's routes for alerts. Times are in RFC 3339, and "" if there is none. Pure."""

from __future__ import annotations

from typing import override

import msgspec

from proto.errors import InvalidError
from proto.parsing.names import NAME_LENGTH_MAX, is_name

ALERTS_PATH = "/alerts/v1/alerts"
CHANNELS_PATH = "/alerts/v1/channels"
SILENCES_PATH = "/alerts/v1/silences"
SETTINGS_PATH = "/alerts/v1/settings"


def check_channel_name(name: str) -> None:
    """Reject an invalid name without quoting it, since it may be the channel's secret URL."""
    if not is_name(name):
        raise InvalidError(
            "invalid channel name: a channel is named by a word such as ops, not by its URL; use "
            f"up to {NAME_LENGTH_MAX} letters, digits, - and _, with a letter or digit at both ends"
        )


class _Wire(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    pass


class WireAlert(_Wire, frozen=True, kw_only=True):
    """An alert. `Severity` is `warning` or `critical`, and `Object` is such as `service/web`.

    `TaskID` names the first failed task, whose log may have the cause.
    """

    id: str = msgspec.field(name="ID")
    rule: str
    severity: str
    object: str
    collection: str
    summary: str
    affects: str
    advice: str
    since: str
    resolved_at: str = ""
    silenced_until: str = ""
    task_id: str = msgspec.field(default="", name="TaskID")


class ChannelSpec(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A new channel: an http(s) URL for a JSON webhook, or a URL of Apprise.

    With `Logs`, its messages have the last lines of failed tasks and builds.
    """

    name: str
    url: str = msgspec.field(name="URL")
    logs: bool = False

    @override
    def __repr__(self) -> str:
        """Hide the URL, also if it was given as the name."""
        return "ChannelSpec()"


class CreatedChannel(_Wire, frozen=True, kw_only=True):
    """A new channel. A webhook has a `SigningKey`, which is never shown again."""

    id: str = msgspec.field(name="ID")
    signing_key: str = ""


class WireChannel(_Wire, frozen=True, kw_only=True):
    """A channel without its URL. `Kind` is `webhook` or the URL's scheme, such as `slack`."""

    id: str = msgspec.field(name="ID")
    name: str
    kind: str
    collection: str
    pending: int
    last_sent_at: str
    last_error: str
    author: str
    logs: bool = False


class SilenceSpec(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Stops the messages about an object, such as `node/w1`, for some time."""

    object: str
    seconds: float


class WireSilence(_Wire, frozen=True, kw_only=True):
    """A silence that has not ended."""

    object: str
    collection: str
    until: str
    author: str


class SettingsChange(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A change of the settings. An empty `HeartbeatURL` turns the heartbeat off."""

    heartbeat_url: str | None = msgspec.field(default=None, name="HeartbeatURL")
    allow: tuple[str, ...] = ()
    disallow: tuple[str, ...] = ()

    @override
    def __repr__(self) -> str:
        """Hide the URL."""
        return "SettingsChange()"


class WireSettings(_Wire, frozen=True, kw_only=True):
    """`Heartbeat` is only the scheme, host and port of its URL; "" if it is off."""

    heartbeat: str
    heartbeat_error: str
    allowed_targets: tuple[str, ...]

"""The JSON of an alert, and its text for chats and mail."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from gotext.durations import human_duration
from gotext.timestamps import rfc3339
from manager.alerts.notices import Notice
from proto.monitoring.alertwire import WireAlert
from proto.objects import Alert, AlertChannel, Cluster
from proto.objects.alerts import CRITICAL, WARNING
from proto.text import printable

SEPARATE_MAX = 3
"""More notices at once are one message in a chat."""
DIGEST_LINES_MAX = 10
TITLE_CHARACTERS_MAX = 120
_LINE_CHARACTERS_MAX = 150

# Many chats render Markdown and mentions in what they call plain text. A zero-width space ends
# `@name`, `<!channel>`, `<b>` and `[text](url)`, and changes nothing that a reader sees.
_MARKUP = re.compile(r"@|<|\](?=[(\[:])")
_ZERO_WIDTH_SPACE = "\u200b"


class Message(NamedTuple):
    """A message for people; `level` is `info`, `success`, `warning` or `failure`."""

    title: str
    body: str
    level: str


def format_time(seconds: float) -> str:
    """Write a time as the API does; "" for 0."""
    return rfc3339(int(seconds)) if seconds else ""


def summarize_alert(alert: Alert) -> str:
    """Return an alert's summary, which says if it is open although its problem is gone."""
    is_lingering = alert.has_recovered and not alert.resolved_at
    return f"Recovered for now: {alert.summary}" if is_lingering else alert.summary


def convert_alert(alert: Alert, silenced_until: float = 0.0) -> WireAlert:
    """Return an alert as the API shows it."""
    return WireAlert(
        id=alert.id,
        rule=alert.rule,
        severity=alert.severity,
        object=alert.subject,
        collection=alert.collection,
        summary=summarize_alert(alert),
        affects=alert.affects,
        advice=alert.advice,
        since=format_time(alert.since),
        resolved_at=format_time(alert.resolved_at),
        silenced_until=format_time(silenced_until),
        task_id=alert.task_id,
    )


def encode_event(notice: Notice, cluster: Cluster) -> bytes:
    """Return the body of a webhook's request."""
    alert = (
        notice.alert if notice.is_resolved else msgspec.structs.replace(notice.alert, resolved_at=0)
    )
    event = {"ID": notice.id, "Status": notice.status, "ClusterID": cluster.id}
    log = {"Log": notice.log} if notice.log else {}
    return msgspec.json.encode({**event, "Alert": convert_alert(alert), **log})


def create_test_notice(channel: AlertChannel, alert_id: str, now: float) -> Notice:
    """Return what `swarm alert channel test` sends."""
    alert = Alert(
        id=alert_id,
        rule="test",
        subject=f"channel/{channel.name}",
        collection=channel.collection,
        summary=f"This is a test of the channel {channel.name}",
        affects=f"Nothing. The channel gets the alerts of the collection {channel.collection}.",
        advice="Nothing needs to be done.",
        since=now,
    )
    return Notice(alert, is_resolved=False)


def compose_message(notices: Sequence[Notice], cluster: Cluster) -> Message:
    """Return the message about one notice, or a digest of several."""
    firing = [notice.alert for notice in notices if not notice.is_resolved]
    level = "success"
    if firing:
        level = "failure" if any(alert.severity == CRITICAL for alert in firing) else WARNING
    if len(notices) == 1:
        title, lines = _format_headline(notices[0]), _describe_notice(notices[0])
    else:
        title = _count_notices(len(firing), len(notices) - len(firing))
        shown = sorted(notices, key=lambda n: n.alert.severity != CRITICAL)[:DIGEST_LINES_MAX]
        lines = [printable(_format_headline(notice), _LINE_CHARACTERS_MAX) for notice in shown]
        if len(notices) > len(shown):
            lines.append(f"and {len(notices) - len(shown)} more")
        lines.append("What to do: see swarm alert ls --all, and swarm alert inspect OBJECT.")
    lines.append(f"Cluster: {cluster.id[:12]}")
    if len(notices) == 1 and notices[0].log:
        lines += ["Last lines of the log:", *notices[0].log]
    title = printable(title, TITLE_CHARACTERS_MAX)
    return Message(defuse_text(title), defuse_text("\n".join(lines)), level)


def _count_notices(new: int, resolved: int) -> str:
    if not new:
        return f"{resolved} alerts resolved"
    return f"{new} new alert{'s' * (new > 1)}" + f", {resolved} resolved" * bool(resolved)


def _format_headline(notice: Notice) -> str:
    word = "resolved" if notice.is_resolved else notice.alert.severity
    word = "test" if notice.alert.rule == "test" else word
    return f"{word.capitalize()}: {notice.alert.summary}"


def _describe_notice(notice: Notice) -> list[str]:
    alert = notice.alert
    is_cut = len(_format_headline(notice)) > TITLE_CHARACTERS_MAX
    lines = [f"What happened: {alert.summary}"] * is_cut + [f"Since: {format_time(alert.since)}"]
    if notice.is_resolved:
        duration = human_duration(alert.resolved_at - alert.since).lower()
        return [*lines, f"Resolved: {format_time(alert.resolved_at)}, after {duration}"]
    return [*lines, f"Affects: {alert.affects}", f"What to do: {alert.advice}"]


def defuse_text(text: str) -> str:
    """Return a text in which no chat finds a mention, a tag or a disguised link."""
    return _MARKUP.sub(rf"\g<0>{_ZERO_WIDTH_SPACE}", text)

"""Reports critical alerts, and judges whether alerts reach anybody. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.access.channels import explain_suspension, list_active
from manager.store import View
from manager.store.silences import find_silence_end
from proto.access.collections import ROOT
from proto.monitoring.checks import Check
from proto.objects import Alert, AlertChannel, AlertSettings, AlertSilence
from proto.objects.alerts import CRITICAL

_CHECKED_RULES = frozenset(
    {
        *("node-down", "manager-locked", "quorum-at-risk", "quorum-lost", "state-not-stored"),
        *("disk", "clock", "certificate", "proxy-down", "proxy-impaired", "network-fault"),
    }
)
"""The doctor has checks of its own for these, which are more recent than an alert."""


def check_alerts(view: View, now: float) -> Iterator[Check]:
    """Yield a failure for each critical alert whose problem is present, unless it is silenced."""
    for alert in sorted(view.table(Alert), key=lambda row: row.key):
        is_open = alert.is_present and alert.severity == CRITICAL
        if is_open and alert.rule not in _CHECKED_RULES and not _is_silenced(view, alert, now):
            yield Check("alerts", "failure", f"{alert.summary.rstrip('.')}.", alert.advice)


def _is_silenced(view: View, alert: Alert, now: float) -> bool:
    return bool(find_silence_end(view.table(AlertSilence), alert, now))


def describe_channel_remedy(channel: AlertChannel) -> str:
    """Say what to do about a channel that fails."""
    return f"Fix it, and run swarm alert channel test {channel.name}; its messages are kept."


def check_alerting(view: View) -> Iterator[Check]:
    """Yield the checks of `swarm doctor`."""
    for channel in sorted(view.table(AlertChannel), key=lambda channel: channel.name):
        if reason := explain_suspension(view, channel):
            remedy = f"Run swarm alert channel rm {channel.name}; add it again if it is needed."
            what = f"The channel {channel.name} gets no alerts: {reason}."
            yield Check("alerts", "warning", what, remedy)
    channels = sorted(list_active(view), key=lambda channel: channel.name)
    for channel in (channel for channel in channels if channel.error):
        what = f"The channel {channel.name} gets no alerts: {channel.error}."
        yield Check("alerts", "warning", what, describe_channel_remedy(channel))
    for error in filter(None, (row.heartbeat_error for row in view.table(AlertSettings))):
        remedy = "Check the monitor, or set another URL with swarm alert heartbeat."
        yield Check("alerts", "warning", f"The heartbeat fails: {error}.", remedy)
    own = [channel for channel in channels if channel.collection == ROOT]
    if not own:
        remedy = "Add a channel with swarm alert channel add."
        yield Check("alerts", "advice", "Nobody is told of the cluster's alerts.", remedy)
    elif not any(channel.error for channel in own):
        yield Check("alerts", "ok", "The cluster's alerts have a channel.")

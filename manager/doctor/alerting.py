"""Judges whether alerts reach anybody. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.access.channels import explain_suspension, list_active
from manager.store import View
from proto.access.collections import ROOT
from proto.monitoring.checks import Check
from proto.objects import AlertChannel, AlertSettings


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

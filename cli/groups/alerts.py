"""The entries of the commands for alerts in the table of `cli.main`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cli.program import Entry, declare_command
from proto.late import LateName

if TYPE_CHECKING:
    import cli.commands.monitoring.alert
    import cli.commands.monitoring.alert_channel
else:
    cli = LateName("cli")

_ALERTS = declare_command(cli.commands.monitoring.alert.LIST, "List what is wrong now")
_CHANNELS = declare_command(cli.commands.monitoring.alert_channel.LIST, "List channels")
_REMOVE = declare_command(
    cli.commands.monitoring.alert_channel.REMOVE, "Remove one or more channels"
)

TABLES: dict[str, dict[str, Entry]] = {
    "swarm": {"alert": Entry("", "alert", "Show alerts, and manage who is told of them")},
    "alert": {
        "allow": declare_command(
            cli.commands.monitoring.alert_channel.ALLOW,
            "Allow targets for teams' channels, or list them",
        ),
        "channel": Entry("", "alert channel", "Manage the channels that get alerts"),
        "disallow": declare_command(
            cli.commands.monitoring.alert_channel.DISALLOW, "Withdraw targets of teams' channels"
        ),
        "heartbeat": declare_command(
            cli.commands.monitoring.alert_channel.HEARTBEAT,
            "Have the cluster call a monitor every minute",
        ),
        "inspect": declare_command(
            cli.commands.monitoring.alert.INSPECT, "Show what alerts affect, and what to do"
        ),
        "ls": _ALERTS,
        "list": _ALERTS._replace(hidden=True),
        "silence": declare_command(
            cli.commands.monitoring.alert.SILENCE,
            "Stop the messages about objects, or list the silences",
        ),
        "unsilence": declare_command(cli.commands.monitoring.alert.UNSILENCE, "End silences"),
    },
    "alert channel": {
        "add": declare_command(cli.commands.monitoring.alert_channel.ADD, "Add a channel"),
        "ls": _CHANNELS,
        "list": _CHANNELS._replace(hidden=True),
        "rm": _REMOVE,
        "remove": _REMOVE._replace(hidden=True),
        "test": declare_command(cli.commands.monitoring.alert_channel.TEST, "Send a test message"),
    },
}

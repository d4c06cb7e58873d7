"""The entries of the commands for replicated volumes and migrations in the table of `cli.main`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cli.program import Entry, declare_command
from proto.late import LateName

if TYPE_CHECKING:
    import cli.commands.replication.moving
    import cli.commands.replication.snapshots
else:
    cli = LateName("cli")

_LIST = declare_command(cli.commands.replication.snapshots.LIST, "List the snapshots of a volume")
_REMOVE = declare_command(cli.commands.replication.snapshots.REMOVE, "Delete snapshots")
TABLES: dict[str, dict[str, Entry]] = {
    "volume": {
        "adopt": declare_command(
            cli.commands.replication.moving.ADOPT, "Use a copy that a former cluster has left"
        ),
        "clone": declare_command(
            cli.commands.replication.snapshots.CLONE, "Copy a replicated volume, or a snapshot"
        ),
        "convert": declare_command(
            cli.commands.replication.moving.CONVERT, "Turn a local volume into a replicated one"
        ),
        "migrate": declare_command(
            cli.commands.replication.moving.MIGRATE, "Move a volume and its tasks to another node"
        ),
        "promote": declare_command(
            cli.commands.replication.moving.PROMOTE, "Use the newest copy, as the owner is down"
        ),
        "recover": declare_command(
            cli.commands.replication.moving.RECOVER, "End the wait for a volume that is missing"
        ),
        "snapshot": Entry("", "volume snapshot", "Manage the snapshots of replicated volumes"),
    },
    "volume snapshot": {
        "create": declare_command(cli.commands.replication.snapshots.CREATE, "Take a snapshot"),
        "ls": _LIST,
        "list": _LIST._replace(hidden=True),
        "restore": declare_command(
            cli.commands.replication.snapshots.RESTORE, "Return a volume to a snapshot"
        ),
        "rm": _REMOVE,
        "remove": _REMOVE._replace(hidden=True),
    },
}

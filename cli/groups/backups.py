"""The entries of the commands for backups to a target in the table of `cli.main`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cli.program import Entry, declare_command
from proto.late import LateName

if TYPE_CHECKING:
    import cli.commands.backups.drill
    import cli.commands.backups.refresh
    import cli.commands.backups.target
    import cli.commands.backups.volume
else:
    cli = LateName("cli")

_REMOVE = declare_command(
    cli.commands.backups.target.REMOVE, "Stop all backups; the target keeps its files"
)

TABLES: dict[str, dict[str, Entry]] = {
    "swarm": {
        "backup-target": Entry("", "backup-target", "Back up the cluster and its volumes every day")
    },
    "backup-target": {
        "cancel": declare_command(
            cli.commands.backups.target.CANCEL, "End a job that runs or waits"
        ),
        "drill": declare_command(
            cli.commands.backups.drill.DRILL, "Rehearse a restore in scratch space"
        ),
        "inspect": declare_command(
            cli.commands.backups.target.INSPECT, "Show the target, its problems and running jobs"
        ),
        "password": declare_command(
            cli.commands.backups.target.PASSWORD, "Print a repository's password, without a cluster"
        ),
        "rm": _REMOVE,
        "remove": _REMOVE._replace(hidden=True),
        "run": declare_command(cli.commands.backups.target.RUN, "Back up everything now"),
        "set": declare_command(
            cli.commands.backups.target.SET,
            "Set the target: an s3:// or sftp:// URL, or a directory",
        ),
        "takeover": declare_command(
            cli.commands.backups.target.TAKEOVER, "Let a restored cluster make backups and alert"
        ),
        "verify": declare_command(
            cli.commands.backups.target.VERIFY, "Read and verify all data of all backups"
        ),
    },
    "stack": {
        "refresh": declare_command(
            cli.commands.backups.refresh.REFRESH, "Fill a stack's volumes from another's backups"
        )
    },
    "volume": {
        "backup": declare_command(cli.commands.backups.volume.BACKUP, "Back up a volume now"),
        "backups": declare_command(
            cli.commands.backups.volume.LIST, "List the backups of a volume, or of all"
        ),
        "restore": declare_command(
            cli.commands.backups.volume.RESTORE, "Restore a volume from a backup"
        ),
        "rm-backups": declare_command(
            cli.commands.backups.volume.REMOVE, "Delete one backup of a volume, or all"
        ),
    },
}

"""`swarm volume snapshot` and `swarm volume clone`."""

from __future__ import annotations

from cli.commands import common
from cli.commands.replication.moving import OPTION
from cli.commands.replication.operations import follow_operation, send_change
from cli.errors import CommandError
from cli.output.views import Listing
from cli.parsing.flags import Flag, Flags
from cli.parsing.keyvalues import as_mapping
from cli.program import Console, Spec
from proto.text import quoted
from proto.volumes.replication.wire import VOLUMES_PATH

_COLUMNS = ("Name", "Kind", "Created", "Revision", "Nodes")
_SNAPSHOTS = Listing({name: name.upper() for name in (*_COLUMNS, "ID")}, _COLUMNS)


def _create(console: Console, _flags: Flags, arguments: list[str]) -> None:
    name, *snapshot = arguments
    console.line(send_change(console, "snapshot", {"Name": name, "Snapshot": "".join(snapshot)}))


def _list(console: Console, flags: Flags, arguments: list[str]) -> None:
    found = console.engine.get(VOLUMES_PATH, {"name": arguments[0]})
    if [volume["Name"] for volume in found] != arguments:
        raise CommandError(f"no replicated volume is named {quoted(arguments[0])}")
    rows = [
        {
            "ID": snapshot["Name"],
            "Name": snapshot["Name"],
            "Kind": snapshot["Kind"],
            "Created": snapshot["CreatedAt"],
            "Revision": snapshot["Revision"] or "",
            "Nodes": ",".join(snapshot["Nodes"]),
        }
        for snapshot in found[0]["Snapshots"]
    ]
    common.show(console, flags, _SNAPSHOTS, rows)


def _restore(console: Console, _flags: Flags, arguments: list[str]) -> None:
    name, snapshot = arguments
    follow_operation(console, send_change(console, "restore", {"Name": name, "Snapshot": snapshot}))


def _remove(console: Console, _flags: Flags, arguments: list[str]) -> None:
    name, *snapshots = arguments

    def remove(snapshot: str) -> None:
        send_change(console, "remove-snapshot", {"Name": name, "Snapshot": snapshot})
        console.line(snapshot)

    common.each(snapshots, remove)


def _clone(console: Console, flags: Flags, arguments: list[str]) -> None:
    if "snapshot" in flags and not flags.text("snapshot"):
        raise CommandError("--snapshot is empty")
    name, new = arguments
    body = {"Name": name, "To": new, "Snapshot": flags.text("snapshot")}
    options = as_mapping(flags.many("opt"))
    follow_operation(console, send_change(console, "clone", body | {"Options": options}))


CREATE = Spec(_create, (), "VOLUME [SNAPSHOT]", least=1, most=2)
LIST = Spec(
    _list,
    (common.FORMAT, common.QUIET_IDS._replace(help="Only display names")),
    "[OPTIONS] VOLUME",
    least=1,
    most=1,
)
RESTORE = Spec(_restore, (), "VOLUME SNAPSHOT", least=2, most=2)
REMOVE = Spec(_remove, (), "VOLUME SNAPSHOT [SNAPSHOT...]", least=2, most=None)
CLONE = Spec(
    _clone,
    (OPTION, Flag("snapshot", "string", "Copy this snapshot, and not the present state")),
    "[OPTIONS] VOLUME NAME",
    least=2,
    most=2,
)

"""`swarm volume trash`, and what a removal says about taking it back."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping
from typing import Any

from cli.commands import common
from cli.connection.transport import quoted
from cli.errors import CommandError, DaemonError
from cli.output.views import Listing
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from gotext.durations import human_duration
from gotext.units import human_size
from proto.volumes.backupwire import VOLUMES_PATH as BACKUPS_PATH
from proto.volumes.trashwire import TRASH_PATH

_COLUMNS = ("ID", "Name", "Node", "Size", "Reason", "Removed", "Expires")
_FIELDS = (*_COLUMNS, "Driver", "Collection", "Origin")
_TRASH = Listing({name: name.upper() for name in _FIELDS}, (*_COLUMNS, "Origin"))
_NODE = Flag("node", "string", "Only the trash of this node")
_PURGED_AT_ONCE = 100


def _fetch_trash(console: Console, flags: Flags) -> list[Any]:
    found = console.engine.get(TRASH_PATH, {"node": flags.text("node") or None})
    if silent := ", ".join(found["UnreachableNodes"]):
        console.warn(f"warning: these nodes did not respond, and may have more: {silent}")
    return list(found["Volumes"])


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    rows = [
        {
            **{
                field: row[field]
                for field in ("ID", "Name", "Driver", "Collection", "Origin", "Reason")
            },
            "Node": ",".join(row["Nodes"]),
            "Size": "N/A" if row["Size"] < 0 else human_size(row["Size"], 3),
            "Removed": row["RemovedAt"],
            "Expires": row["ExpiresAt"],
        }
        for row in _fetch_trash(console, flags)
    ]
    common.show(console, flags, _TRASH, rows)


def _restore(console: Console, flags: Flags, arguments: list[str]) -> None:
    if "name" in flags and (len(arguments) > 1 or not flags.text("name")):
        raise CommandError("--name takes one new name, for one volume")

    def restore(reference: str) -> None:
        body = {"Volume": reference, "Name": flags.text("name"), "Node": flags.text("node")}
        restored = console.engine.post(f"{TRASH_PATH}/restore", body)
        for warning in restored.get("Warnings", ()):
            console.warn(f"WARNING: {warning}")
        console.line(restored["Name"])

    common.each(arguments, restore)


def _purge(console: Console, flags: Flags, arguments: list[str]) -> None:
    if flags.is_on("all") == bool(arguments) or not all(arguments):
        raise CommandError("name the volumes to purge, or use --all")
    references = arguments or [row["ID"] for row in _fetch_trash(console, flags)]
    if references and not flags.is_on("force"):
        what = ", ".join(arguments) if arguments else f"all {len(references)} volumes in the trash"
        common.confirm(console, f"{what} for good", "volume trash purge")
    for start in range(0, len(references), _PURGED_AT_ONCE):
        part = references[start : start + _PURGED_AT_ONCE]
        console.engine.post(f"{TRASH_PATH}/purge", {"Volumes": part, "Node": flags.text("node")})
        for reference in part:
            console.line(reference)


def _describe_stay(removal: Mapping[str, Any]) -> str:
    if removal["IsDiskShort"]:
        return "only for a moment, as its node's disk is nearly full"
    return f"for {human_duration(removal['KeptSeconds']).lower()}"


def print_removal(console: Console, name: str, removal: Mapping[str, Any] | None) -> None:
    """Say what can still be restored of a volume. A node without a trash gives no `removal`."""
    for key in removal["IDs"] if removal else ():
        assert removal is not None
        console.warn(
            f"Volume {name} stays in the trash {_describe_stay(removal)}. To take it back, run: "
            f"swarm volume trash restore {key}"
        )
    try:
        sets = console.engine.get(BACKUPS_PATH, {"name": name, "node": None})
    except DaemonError, CommandError:  # Only a manager knows of them; the removal has worked.
        return
    if any(found["Name"] == name and found["Backups"] for found in sets):
        console.warn(f"Backups of {name} are kept: see swarm volume backups {name}")


def report_anonymous(console: Console, remove: Callable[[str], None]) -> Callable[[str], None]:
    """Return a removal of containers that also says which of their volumes the trash has."""

    def remove_and_report(container: str) -> None:
        mounts, rows = list[Any](), list[Any]()
        with contextlib.suppress(DaemonError):  # The removal reports what matters.
            mounts = console.engine.get(f"/containers/{quoted(container)}/json")["Mounts"] or []
        remove(container)
        if names := {mount["Name"] for mount in mounts if mount["Type"] == "volume"}:
            with contextlib.suppress(DaemonError):  # The user may not be allowed to list it.
                rows = console.engine.get(TRASH_PATH)["Volumes"]
        for row in (row for row in rows if row["Name"] in names and row["Reason"] == "container"):
            console.warn(
                f"The volume of {row['Origin'] or container} stays in the trash until "
                f"{row['ExpiresAt']}. To take it back, run: swarm volume trash restore {row['ID']}"
            )

    return remove_and_report


def print_prune(console: Console, removal: Mapping[str, Any]) -> None:
    """Say what a prune has put into the trash, and what it has passed over."""
    if count := len(removal["IDs"]):
        console.warn(
            f"The trash keeps {count} of these {_describe_stay(removal)}, so that space is not "
            "free yet. To take one back, run: swarm volume trash restore NAME"
        )
    if removal["Unconfirmed"]:
        console.warn(
            "warning: named volumes were passed over, since no manager has told this node which "
            "ones services use: remove them by their names"
        )


LIST = Spec(_list, (common.FORMAT, common.QUIET_IDS, _NODE), "[OPTIONS]")
RESTORE = Spec(
    _restore,
    (
        Flag("name", "string", "Restore it under this name"),
        _NODE._replace(help="Restore the volume or copy of this node"),
    ),
    "[OPTIONS] VOLUME [VOLUME...]",
    least=1,
    most=None,
)
PURGE = Spec(
    _purge,
    (
        Flag("all", "", "Delete all volumes in the trash", "a"),
        Flag("force", "", "Do not prompt for confirmation", "f"),
        _NODE,
    ),
    "[OPTIONS] [VOLUME...]",
    most=None,
)

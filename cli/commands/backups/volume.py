"""The commands of `swarm volume` for backups. They concern the volumes of all nodes."""

from __future__ import annotations

import heapq
from typing import Any

from cli.commands import common
from cli.commands.backupjobs import DETACH, follow_jobs, warn_of_omitted
from cli.commands.backups.moments import describe_moment, parse_moment
from cli.commands.images.repo import ago
from cli.commands.project.locating import FILE, NAME
from cli.commands.project.volumes import list_names, name_present
from cli.errors import CommandError
from cli.output.views import Listing, Row
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from gotext.units import human_size
from proto.text import quoted
from proto.volumes.backupwire import STATUS_PATH, VOLUMES_PATH

_SHORT_ID = 12
_FIELDS = (
    "Volume",
    "Collection",
    "TakenAt",
    "Added",
    "PauseSeconds",
    "Flaw",
    "Damage",
    "Directory",
)
_COLUMNS = ("ID", "Node", "Taken", "Size", "Method", "Verified", "Condition")
_BACKUPS = Listing({name: name.upper() for name in (*_COLUMNS, *_FIELDS)}, _COLUMNS)
_SET_COLUMNS = ("Volume", "Node", "State", "Method", "Backups", "Last", "Size", "Restored")
_SETS = Listing(
    {name: name.upper() for name in (*_SET_COLUMNS, "ID", "Collection", "NextAt", "Directory")},
    _SET_COLUMNS,
)


def _convert_backup(console: Console, row: Any, backup: Any) -> Row:
    return {
        **backup,
        "ID": backup["ID"][:_SHORT_ID],
        "Volume": row["Name"],
        "Node": row["Node"] + (" (removed)" if row["State"] == "removed" else ""),
        "Collection": row["Collection"],
        "Directory": row["Directory"],
        "Taken": backup["TakenAt"],
        "Size": human_size(backup["Size"]),
        "Method": backup["Method"] + (" (inconsistent)" if backup["Flaw"] else ""),
        "Verified": ago(console, backup["VerifiedAt"])
        if backup["VerifiedAt"]
        else "no"
        if backup["Damage"]
        else "not yet",
    }


def _convert_set(console: Console, row: Any) -> Row:
    last = next((b for b in row["Backups"] if not (b["Flaw"] or b.get("Damage"))), None)
    newest = [period["End"] for period in row.get("Periods", ())[:1]]
    return {
        **row,
        "ID": row["Name"],
        "Volume": row["Name"],
        "Backups": len(row["Backups"]),
        "Last": ago(console, max([last["TakenAt"], *newest])) if last else "never",
        "Size": human_size(last["Size"]) if last else "",
        "Restored": ago(console, row["RestoredAt"]) if row.get("RestoredAt") else "never",
    }


def _list(console: Console, flags: Flags, arguments: list[str]) -> None:
    node, name = flags.text("node"), next(iter(arguments), None)
    sets = [
        row
        for volume in (list_names(console, flags, name) if name else [name])
        for row in console.engine.get(VOLUMES_PATH, {"name": volume})
        if row["Node"] == node or row["NodeID"].startswith(node)
    ]
    if not console.engine.get(STATUS_PATH)["HasTarget"]:
        console.warn(
            "WARNING: nothing is backed up, since the cluster has no backup target: an "
            "administrator sets one with swarm backup-target set"
        )
    if name is None:
        common.show(console, flags, _SETS, [_convert_set(console, row) for row in sets])
    elif not sets or not name:
        raise CommandError(f"no volume named {quoted(name)} has backups: see swarm volume backups")
    else:
        # Each set keeps the order in which its backups were made, whatever the clock has said.
        by_set = ([_convert_backup(console, row, b) for b in row["Backups"]] for row in sets)
        rows = list(heapq.merge(*by_set, key=lambda row: str(row["TakenAt"]), reverse=True))
        common.show(console, flags, _BACKUPS, rows)
        is_table = not (flags.text("format") or flags.is_on("quiet"))
        for period in (period for row in sets if is_table for period in row.get("Periods", ())):
            console.line(f"Any moment from {period['Start']} to {period['End']} can be restored.")
    for problem in (problem for row in sets for problem in row["Problems"]):
        console.warn(f"WARNING: {problem}")
    warn_of_omitted(console)


def _start(console: Console, flags: Flags, verb: str, body: dict[str, object]) -> None:
    job = console.engine.post(f"{VOLUMES_PATH}/{verb}", {**body, "Node": flags.text("node")})
    follow_jobs(console, [job], is_detached=flags.is_on(DETACH.name))


def _cancel(console: Console, flags: Flags, path: str, name: str) -> None:
    console.engine.post(f"{VOLUMES_PATH}/{path}", {"Name": name, "Node": flags.text("node")})
    console.line(name)


def _back_up(console: Console, flags: Flags, arguments: list[str]) -> None:
    name = name_present(console, flags, arguments[0])
    if flags.is_on("cancel"):
        _cancel(console, flags, "backup/cancel", name)
        return
    _start(console, flags, "backup", {"Name": name})
    if not flags.is_on(DETACH.name):
        warn_of_omitted(console)


def _choose_backup(flags: Flags, name: str) -> dict[str, object]:
    for flag in ("id", "to"):
        if flag in flags and not flags.text(flag):  # An unset variable must not widen the command.
            raise CommandError(f"--{flag} is empty")
    return {"Name": name, "BackupID": flags.text("id")}


def _choose_volume(console: Console, flags: Flags, reference: str, before: float = 0.0) -> str:
    """Of the working copies that a path has had, return the one with the backup that is meant."""
    names = list_names(console, flags, reference)
    found = [
        (backup["TakenAt"], name)
        for name in (names if len(names) > 1 else ())
        for row in console.engine.get(VOLUMES_PATH, {"name": name})
        for backup in row["Backups"]
        if backup["ID"].startswith(flags.text("id"))
        if not before or parse_moment(backup["TakenAt"], console.now) <= before
    ]
    return max(found, default=("", names[0]))[1]


def _restore(console: Console, flags: Flags, arguments: list[str]) -> None:
    before = max(parse_moment(flags["at"], console.now), 1.0) if "at" in flags else 0.0
    name = _choose_volume(console, flags, arguments[0], before)
    if flags.is_on("cancel"):
        _cancel(console, flags, "cancel", name)
        return
    if before:
        console.warn(f"Restoring {name} to {describe_moment(before)}")
    body = _choose_backup(flags, name) | {"Before": before, "To": flags.text("to")}
    _start(console, flags, "restore", body | {"Force": flags.is_on("force")})


def _remove(console: Console, flags: Flags, arguments: list[str]) -> None:
    name = _choose_volume(console, flags, arguments[0])
    if flags.is_on("cancel"):
        _cancel(console, flags, "remove/cancel", name)
        return
    body = _choose_backup(flags, name)
    if not flags.is_on("force"):
        what = f"backup {flags['id']}" if "id" in flags else "all backups"
        common.confirm(console, f"{what} of volume {name}", "volume rm-backups")
    _start(console, flags, "remove", body)


_NODE = Flag("node", "string", "The volume's node, if several have the name")
_PROJECT = (FILE._replace(short=""), NAME)
_ID = Flag("id", "string", "A backup from swarm volume backups")
BACKUP = Spec(
    _back_up,
    (Flag("cancel", "", "End a backup that runs or waits"), DETACH, _NODE, *_PROJECT),
    "[OPTIONS] VOLUME|PATH",
    least=1,
    most=1,
)
LIST = Spec(
    _list, (common.FORMAT, _NODE, *_PROJECT, common.QUIET_IDS), "[OPTIONS] [VOLUME|PATH]", most=1
)
RESTORE = Spec(
    _restore,
    (
        Flag("at", "string", "Restore the state of an age (10m) or a time (14:02) (default: now)"),
        Flag("cancel", "", "End a restore that runs or waits"),
        DETACH,
        Flag(
            "force",
            "",
            "Let --to replace a volume, or restore one of several of a running service",
            "f",
        ),
        _ID,
        Flag("node", "string", "The volume's node, or another one if that is gone"),
        *_PROJECT,
        Flag("to", "string", "Fill the volume with this name, and leave the original alone"),
    ),
    "[OPTIONS] VOLUME|PATH",
    least=1,
    most=1,
)
REMOVE = Spec(
    _remove,
    (
        Flag("cancel", "", "End a deletion that runs or waits"),
        DETACH,
        Flag("force", "", "Do not prompt for confirmation", "f"),
        _ID,
        _NODE,
        *_PROJECT,
    ),
    "[OPTIONS] VOLUME|PATH",
    least=1,
    most=1,
)

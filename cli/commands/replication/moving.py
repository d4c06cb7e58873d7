"""`swarm volume migrate`, `convert`, `adopt`, `promote` and `recover`; a part of `node drain`."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from cli.collectionflag import COLLECTION
from cli.commands.replication.operations import follow_operation, send_change
from cli.errors import CommandError
from cli.parsing.flags import Flag, Flags
from cli.parsing.keyvalues import as_mapping
from cli.program import Console, Spec
from proto.parsing.units.durations import read_seconds
from proto.text import quoted

OPTION = Flag("opt", "map", "Set an option: size, copies, interval or max-loss", "o", many=True)
_FROM = Flag("from", "string", "The node of a local volume whose name several have")


def _migrate(console: Console, flags: Flags, arguments: list[str]) -> None:
    name, node = arguments
    body = {"Name": name, "Node": node, "From": flags.text("from")}
    follow_operation(console, send_change(console, "migrate", body))


def evacuate(console: Console, nodes: Sequence[str]) -> None:
    """Migrate the local volumes of services off some nodes, one service after the other."""
    for node in nodes:
        body = {"From": node, "Avoid": list(nodes)}
        while (operation := send_change(console, "evacuate", body))["Volumes"]:
            follow_operation(console, operation)


def _convert(console: Console, flags: Flags, arguments: list[str]) -> None:
    body = {
        "Name": arguments[0],
        "From": flags.text("from"),
        "Options": as_mapping(flags.many("opt")),
    }
    follow_operation(console, send_change(console, "convert", body))


def _adopt(console: Console, flags: Flags, arguments: list[str]) -> None:
    copy, *name = arguments
    body = {
        "Name": copy,
        "To": "".join(name),
        "From": flags.text("from"),
        "Collection": flags.text(COLLECTION.name),
        "Options": as_mapping(flags.many("opt")),
        "DryRun": flags.is_on("dry-run"),
    }
    follow_operation(console, send_change(console, "adopt", body))


def _promote(console: Console, flags: Flags, arguments: list[str]) -> None:
    body: dict[str, object] = {"Name": arguments[0]}
    if flags.is_on("ignore-obstacles"):
        body["IgnoreObstacles"] = True
    limit = read_seconds(flags["max-loss"]) if "max-loss" in flags else None
    if "max-loss" in flags and not limit:
        raise CommandError(f"invalid --max-loss {quoted(flags['max-loss'])}: use 30s or 5m")
    plan = send_change(console, "promote", body | {"DryRun": True})
    console.line(f"{', '.join(plan['Volumes'])}: {plan['Message']}")
    if flags.is_on("dry-run"):
        return
    if limit is None and not flags.is_on("force"):
        console.write("Continue without those writes? [y/N] ")
        console.flush()
        if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
            raise CommandError("volume promote has been cancelled")
    body["MaxLossSeconds"] = limit or plan["LossSeconds"]
    follow_operation(console, send_change(console, "promote", body))


def _recover(console: Console, flags: Flags, arguments: list[str]) -> None:
    if flags.is_on("empty") == bool(flags.text("from")):
        raise CommandError("specify either --from NODE or --empty")
    body = {"Name": arguments[0], "From": flags.text("from"), "Node": flags.text("node")}
    for line in send_change(console, "start-empty" if flags.is_on("empty") else "use-copy", body):
        console.line(line)


RECOVER = Spec(
    _recover,
    (
        Flag("empty", "", "Start its tasks with an empty volume; backups and copies are kept"),
        _FROM._replace(help="Use the copy that this node has"),
        Flag("node", "string", "The node that had it, if several of this name are missing"),
    ),
    "[OPTIONS] VOLUME",
    least=1,
    most=1,
)
MIGRATE = Spec(_migrate, (_FROM,), "[OPTIONS] VOLUME NODE", least=2, most=2)
CONVERT = Spec(_convert, (_FROM, OPTION), "[OPTIONS] VOLUME", least=1, most=1)
ADOPT = Spec(
    _adopt,
    (
        COLLECTION,
        Flag("dry-run", "", "Only show the copy and its age"),
        _FROM._replace(help="The node of the copy, if several have one"),
        OPTION,
    ),
    "[OPTIONS] COPY [NAME]",
    least=1,
    most=2,
)
PROMOTE = Spec(
    _promote,
    (
        Flag("dry-run", "", "Only show how much could be lost"),
        Flag("force", "", "Do not prompt for confirmation", "f"),
        Flag("ignore-obstacles", "", "Promote although the services cannot fail over safely"),
        Flag("max-loss", "duration", "Do not prompt, and fail if more could be lost"),
    ),
    "[OPTIONS] VOLUME",
    least=1,
    most=1,
)

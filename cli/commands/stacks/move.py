"""`swarm stack move`."""

from __future__ import annotations

import sys
from typing import Any

from cli.commands.stacks.objects import checked_name, stack_path
from cli.errors import DeclinedError
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from cli.signin.prompts import has_terminal
from proto.access.collections import COLLECTION_PARAMETER, parse_collection


def _move(console: Console, flags: Flags, arguments: list[str]) -> None:
    stack, target = checked_name(arguments[0]), parse_collection(arguments[1])
    path, query = stack_path(stack, "move"), {COLLECTION_PARAMETER: target}
    is_dry_run = flags.is_on("dry-run")
    asks = has_terminal() and not flags.is_on("yes")
    report = console.engine.call(
        "POST", path, {**query, "dryRun": "1" if is_dry_run or asks else None}
    )
    _show(console, report)
    if not report["Sources"] and not report["Moved"]:
        console.line(f"Stack {stack} is in {target} already")
    elif not is_dry_run:
        if asks:
            console.write(f"Move stack {stack} to {target}? [y/N] ")
            console.flush()
            if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
                raise DeclinedError("nothing was changed")
            console.engine.call("POST", path, query)
        console.line(f"Moved stack {stack} to {target}")


def _show(console: Console, report: Any) -> None:
    if report["Sources"]:
        console.line(f"From:          {', '.join(report['Sources'])}")
        console.line(f"Gains access:  {', '.join(report['Gains']) or 'nobody'}")
        console.line(f"Loses access:  {', '.join(report['Losses']) or 'nobody'}")
    if report["Moved"]:
        console.line(f"Moves with it: {', '.join(report['Moved'])}")
    for warning in report["Warnings"]:
        console.warn(warning)


MOVE = Spec(
    _move,
    (
        Flag("dry-run", "", "Show what would move and who would gain access, and change nothing"),
        Flag("yes", "", "Do not ask for confirmation", short="y"),
    ),
    "[OPTIONS] STACK COLLECTION",
    least=2,
    most=2,
)

"""`swarm stack deployments`."""

from __future__ import annotations

import time
from typing import Any

from cli.commands import common
from cli.commands.images.repo import ago
from cli.commands.stacks.objects import checked_name
from cli.commands.stacks.plan import stack_path
from cli.connection.transport import quoted
from cli.output.views import Listing, Row
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec

_COLUMNS = ("ID", "Commit", "Author", "Result", "Revision", "Started", "Subject")
_FIELDS = ("Cause", "State", "Error", "RolloutFailed", "StartedAt", "FinishedAt")
_NOTES = {
    "Files": "Compose file",
    "Mounts": "Mount",
    "Warnings": "Warning",
    "RemovedServices": "Removed service",
    "LeftVolumes": "Volume left behind",
    "OpenedPorts": "Opened port",
}
_DEPLOYMENTS = Listing({name: name.upper() for name in (*_COLUMNS, *_FIELDS, *_NOTES)}, _COLUMNS)


def format_notes(deployment: Any, indent: str = "") -> str:
    """Return the lines of what a result lists. An older manager lists nothing."""
    return "".join(
        f"{indent}{label}: {' '.join(entry.split())}\n"
        for field, label in _NOTES.items()
        for entry in deployment.get(field, ())
    )


def print_log(console: Console, stack: str, number: str) -> Any:
    """Print the log of a deployment until that has ended, and return the deployment.

    The notes of its result are above the log, or below one that was printed as it grew.
    """
    shown = ""
    end = 0
    while True:
        row = console.engine.get(stack_path(stack, f"deployments/{quoted(number)}"))
        log, offset = row["Log"], row["LogOffset"]
        notes = format_notes(row) if row["FinishedAt"] else ""
        if notes and not end:
            console.write(f"{notes}\n")
        if offset > end:
            console.line(f"[{offset - end} characters are omitted]")
        start = max(0, end - offset)
        if not log[:start].endswith(shown[-start:] if start else ""):
            start = 0  # A new leader has started the deployment again.
        console.write(log[start:])
        if notes and end:
            console.write(f"\n{notes}")
        console.flush()
        shown, end = log, offset + len(log)
        if row["FinishedAt"]:
            return row
        time.sleep(common.POLL_SECONDS)


def describe_result(deployment: Any) -> str:
    """Return the state of a deployment, unless its tasks have failed since."""
    return "rollout failed" if deployment["RolloutFailed"] else str(deployment["State"])


def _list(console: Console, flags: Flags, arguments: list[str]) -> None:
    stack = checked_name(arguments[0])
    if "logs" in flags:
        print_log(console, stack, flags.text("logs"))
        return

    def convert(row: Any) -> Row:
        result = describe_result(row)
        shown = {"Commit": row["Commit"][:12], "Revision": row["Revision"] or "", "Result": result}
        return {**row, **shown, "Started": ago(console, row["StartedAt"])}

    rows = console.engine.get(stack_path(stack, "deployments"))
    if not rows:
        console.engine.get(stack_path(stack, "follow"))  # This fails if it follows nothing.
    common.show(console, flags, _DEPLOYMENTS, [convert(row) for row in rows])


LIST = Spec(
    _list,
    (Flag("logs", "id", "Show the log of a deployment"), common.FORMAT, common.QUIET_IDS),
    "[OPTIONS] STACK",
    least=1,
    most=1,
)

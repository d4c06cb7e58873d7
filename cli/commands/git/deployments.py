"""`swarm stack deployments`."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any

from cli.commands import common
from cli.commands.images.repo import ago
from cli.commands.stacks.evidence import read_last_lines
from cli.commands.stacks.objects import checked_name, stack_filter, stack_path
from cli.connection.transport import quoted
from cli.formats.deployment import describe_aftermath, describe_failure, describe_result, is_open
from cli.output.views import Listing, Row
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from proto.deployments.outcomes import DeploymentOutcome

_COLUMNS = ("ID", "Commit", "Author", "Result", "Revision", "Started", "Live", "Subject")
_FIELDS = ("Cause", "State", "Error", "RolloutFailed", "StartedAt", "FinishedAt", "Outcome")
_ENDINGS: Mapping[str, str] = {
    DeploymentOutcome.SUCCEEDED: " is rolled out",
    DeploymentOutcome.UNCHANGED: " stays as it is",
    DeploymentOutcome.PAUSED: " is paused: see swarm ps",
    DeploymentOutcome.FAILED: " has failed",
    DeploymentOutcome.REPLACED: " was replaced before its rollout had ended",
    DeploymentOutcome.CANCELLED: " was taken back before its rollout had ended",
}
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
    """Return the lines of what a result lists."""
    return "".join(
        f"{indent}{label}: {' '.join(entry.split())}\n"
        for field, label in _NOTES.items()
        for entry in deployment[field]
    )


def print_log(console: Console, stack: str, number: str) -> Any:
    """Print the log of a deployment until its rollout has ended, and return the deployment.

    The notes of its result are above the log, or below one that was printed as it grew.
    """
    shown = ""
    end = 0
    is_stored = False
    while True:
        row = console.engine.get(stack_path(stack, f"deployments/{quoted(number)}"))
        log, offset = row["Log"], row["LogOffset"]
        notes = format_notes(row) if row["FinishedAt"] and not is_stored else ""
        is_stored = bool(row["FinishedAt"])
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
        if not is_open(row):
            _print_outcome(console, stack, row)
            return row
        time.sleep(common.POLL_SECONDS)


def _print_outcome(console: Console, stack: str, row: Any) -> None:
    """Print what has become of a deployment that was stored, with the evidence of a failure."""
    if not row["Revision"] or "Outcome" not in row:
        return
    if row["Outcome"] == DeploymentOutcome.FAILED:
        for failure in row["Failures"]:
            console.line(describe_failure(failure))
            if failure["TaskID"]:
                for line in read_last_lines(console, failure["Service"], failure["TaskID"]):
                    console.line(line)
        for line in describe_aftermath(stack, row):
            console.line(line)
    console.line(f"Revision {row['Revision']}{_ENDINGS.get(row['Outcome'], '')}")


def _list(console: Console, flags: Flags, arguments: list[str]) -> None:
    stack = checked_name(arguments[0])
    if "logs" in flags:
        print_log(console, stack, flags.text("logs"))
        return

    def convert(row: Any) -> Row:
        result = describe_result(row)
        shown = {"Commit": row["Commit"][:12], "Revision": row["Revision"] or "", "Result": result}
        shown["Author"] = row["Author"] or row.get("User", "")
        shown["Live"] = "yes" if row.get("IsLive") else ""
        if row.get("Restores"):
            shown["Subject"] = f"rollback to revision {row['Restores']}"
        return {"Outcome": "", **row, **shown, "Started": ago(console, row["StartedAt"])}

    path = stack_path(stack, "deployments")
    rows = [] if flags.is_on("all") else console.engine.get(path)
    rows = rows or console.engine.get(path, {"all": "1"})
    if not rows and not console.engine.get("/services", stack_filter(stack)):
        console.engine.get(stack_path(stack, "follow"))  # This fails if it follows nothing.
    common.show(console, flags, _DEPLOYMENTS, [convert(row) for row in rows])


LIST = Spec(
    _list,
    (
        Flag("all", "", "Beside commits, also list deployments by hand and rollbacks", "a"),
        Flag("logs", "id", "Show the log of a deployment, and why it has failed"),
        common.FORMAT,
        common.QUIET_IDS,
    ),
    "[OPTIONS] STACK",
    least=1,
    most=1,
)

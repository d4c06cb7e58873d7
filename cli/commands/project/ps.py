"""The command `swarm ps`."""

from __future__ import annotations

from functools import partial
from http import HTTPStatus
from typing import Any

from cli.commands import common, habits
from cli.commands.project.locating import LOCATING, open_project
from cli.commands.stacks.addresses import await_address, describe_ports
from cli.connection.transport import Answer
from cli.errors import DaemonError
from cli.formats.project import VIEW, format_row
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from proto.errors import InvalidError

_UNKNOWN = {"State": {"Label": "Unknown", "Tone": "plain"}}


def _parse_status(text: str) -> str:
    if text not in {"running", "exited"}:
        raise InvalidError("use running or exited; the column STATE tells more")
    return text


def _parse_filter(text: str) -> str:
    if not text.startswith("status="):
        raise InvalidError("use status=running or status=exited")
    return _parse_status(text.removeprefix("status="))


def _list(console: Console, flags: Flags, arguments: list[str]) -> None:
    project = open_project(console, flags)
    if not project.services and not arguments:
        console.warn(f"Stack {project.stack} has no services.")
    services = project.select(arguments) if project.services or arguments else {}
    if wanted := {*flags.many("status"), *flags.many("filter")}:
        services = {
            name: service
            for name, service in services.items()
            if ("running" if service["ServiceStatus"]["RunningTasks"] else "exited") in wanted
        }
    if flags.is_on("services"):
        console.write("".join(f"{name}\n" for name in services))
        return
    # The modules that name these paths would load msgspec, which adds a fifth to the run time.
    applications = console.engine.ask("/applications/v1", {"stack": project.stack})
    alerts = console.engine.ask("/alerts/v1/alerts")
    has_ports = any(service["Endpoint"].get("Ports") for service in services.values())
    find_node = partial(await_address, console.engine.ask("/info")) if has_ports else str
    known = {
        row["ID"]: row
        for application in _await_details(console, applications, "states")
        for row in application["Services"]
    }
    rows = []
    for name, service in services.items():
        row = known.get(service["ID"], _UNKNOWN)
        addresses = [*row.get("Addresses", ()), *describe_ports(service, find_node)]
        rows.append(format_row(name, service, row["State"], addresses))
    common.show(console, flags, VIEW, rows)
    # The alert of a node or a network stands for those of the services that it affects.
    for alert in _await_details(console, alerts, "alerts"):
        if alert["Severity"] == "critical" and not alert["Object"].startswith("service/"):
            console.warn(f"warning: {alert['Summary']}")


def _await_details(console: Console, answer: Answer, what: str) -> list[Any]:
    """Return a list, or warn that the user may not see it."""
    try:
        return list(answer())
    except DaemonError as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        console.warn(f"warning: the {what} are not known: {error.reason}")
        return []


PS = Spec(
    _list,
    (
        *LOCATING,
        Flag("filter", "list", "As --status, written status=STATUS", "", _parse_filter, many=True),
        common.FORMAT,
        Flag("quiet", "", "Only display service IDs", "q"),
        Flag("services", "", "Only display service names"),
        Flag("status", "list", 'Only those "running" or "exited"', "", _parse_status, many=True),
    ),
    "[OPTIONS] [SERVICE...]",
    most=None,
    habits=habits.PS,
)

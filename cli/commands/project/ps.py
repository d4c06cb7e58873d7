"""The command `swarm ps`."""

from __future__ import annotations

from functools import cache, partial
from http import HTTPStatus
from typing import Any

import msgspec

from cli.commands import common, habits
from cli.commands.project.locating import LOCATING, open_project
from cli.commands.stacks.addresses import describe_ports, find_address
from cli.errors import DaemonError
from cli.formats.project import VIEW, format_row
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from proto.errors import InvalidError
from proto.monitoring.alertwire import ALERTS_PATH
from proto.services.applicationwire import APPLICATIONS_PATH, WireApplication, WireCondition

_UNKNOWN = WireCondition(label="Unknown", tone="plain")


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
    listed = _fetch_details(console, APPLICATIONS_PATH, "states", {"stack": project.stack})
    known = {
        row.id: row
        for application in msgspec.convert(listed, list[WireApplication])
        for row in application.services
    }
    find_node, rows = cache(partial(find_address, console)), []
    for name, service in services.items():
        row = known.get(service["ID"])
        addresses = [*(row.addresses if row else ()), *describe_ports(service, find_node)]
        rows.append(format_row(name, service, row.state if row else _UNKNOWN, addresses))
    common.show(console, flags, VIEW, rows)
    # The alert of a node or a network stands for those of the services that it affects.
    for alert in _fetch_details(console, ALERTS_PATH, "alerts", {}):
        if alert["Severity"] == "critical" and not alert["Object"].startswith("service/"):
            console.warn(f"warning: {alert['Summary']}")


def _fetch_details(console: Console, path: str, what: str, query: dict[str, str]) -> list[Any]:
    """Return a list, or warn that the user may not see it."""
    try:
        return list(console.engine.get(path, query))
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

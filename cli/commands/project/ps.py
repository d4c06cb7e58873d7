"""The command `swarm ps`."""

from __future__ import annotations

from functools import cache, partial
from http import HTTPStatus
from typing import Any

from cli.commands import common
from cli.commands.project.locating import LOCATING, open_project
from cli.commands.stacks.addresses import describe_ports, find_address
from cli.commands.stacks.objects import stack_filter
from cli.errors import DaemonError
from cli.formats.project import VIEW, collect_facts, format_row
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from cli.specs.routes import has_routes
from proto.monitoring.alertwire import ALERTS_PATH
from proto.routing.proxywire import ROUTES_PATH
from proto.services.states import decide_state


def _list(console: Console, flags: Flags, arguments: list[str]) -> None:
    project = open_project(console, flags)
    if not project.services and not arguments:
        console.warn(f"Stack {project.stack} has no services.")
    services = project.select(arguments) if project.services or arguments else {}
    if flags.is_on("services"):
        console.write("".join(f"{name}\n" for name in services))
        return
    tasks = console.engine.get("/tasks", stack_filter(project.stack, **common.UP_TO_DATE))
    alerts = _fetch_details(console, ALERTS_PATH, "alerts")
    is_routed = any(has_routes(service["Spec"]) for service in services.values())
    routes = _fetch_details(console, ROUTES_PATH, "routes") if is_routed else []
    find_node, rows = cache(partial(find_address, console)), []
    for name, service in services.items():
        own = [route for route in routes if route["ServiceID"] == service["ID"]]
        facts = collect_facts(service, tasks, own, alerts, console.now)
        if facts.running < facts.desired or facts.update or facts.is_job:
            waits = _fetch_details(console, f"/services/{service['ID']}/waits", f"waits of {name}")
            facts = facts._replace(waits=tuple((row["Kind"], row["Reason"]) for row in waits))
        addresses = [
            *filter(None, (row["URL"] for row in own)),
            *describe_ports(service, find_node),
        ]
        rows.append(format_row(name, service, decide_state(facts), addresses))
    common.show(console, flags, VIEW, rows)
    # The alert of a node or a network stands for those of the services that it affects.
    for alert in alerts:
        if alert["Severity"] == "critical" and not alert["Object"].startswith("service/"):
            console.warn(f"warning: {alert['Summary']}")


def _fetch_details(console: Console, path: str, what: str) -> list[Any]:
    """Return a list, or warn that the user or the daemon has none."""
    try:
        return list(console.engine.get(path))
    except DaemonError as error:
        if error.status not in {HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND}:
            raise
        console.warn(f"warning: the states do not reflect the {what}: {error.reason}")
        return []


PS = Spec(
    _list,
    (
        *LOCATING,
        Flag("all", "", "Also list stopped and completed services (always done)", "a"),
        common.FORMAT,
        Flag("quiet", "", "Only display service IDs", "q"),
        Flag("services", "", "Only display service names"),
    ),
    "[OPTIONS] [SERVICE...]",
    most=None,
)

"""The commands of `swarm route`, and the addresses that a deployment prints."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from cli.commands import common
from cli.commands.routing.certificate import minute_of, warn_about
from cli.commands.services.service import fetch
from cli.output.views import Listing, Row
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from cli.specs.routes import traffic_texts
from proto.errors import RuntimeFailedError
from proto.routing.proxywire import ROUTES_PATH

_LISTEN_ADVICE = (
    "Check the port, and that the program does not listen only on 127.0.0.1. If it only starts "
    "slowly, give it a health check with a start period."
)
_HEADERS = {
    "ID": "ID",
    "Route": "ROUTE",
    "Host": "HOST",
    "Path": "PATH",
    "URL": "URL",
    "Service": "SERVICE",
    "Port": "PORT",
    "Options": "OPTIONS",
    "Tasks": "HEALTHY",
    "Certificate": "CERTIFICATE",
    "Expires": "EXPIRES",
    "Error": "ERROR",
    "Rate": "REQ/S",
    "Errors": "ERRORS",
    "Latency": "LATENCY",
    "Answered": "ANSWERED",
    "Failed": "FAILED",
    "Waiting": "WAITING",
}
_COUNTS = ("Answered", "Failed", "Waiting")
_LIST = Listing(
    headers=_HEADERS,
    columns=("Route", "Service", "Port", "Tasks", "Certificate", "Expires", "Error"),
)
_STATS = Listing(
    headers=_HEADERS, columns=("Route", "Service", "Tasks", "Rate", "Errors", "Latency", *_COUNTS)
)
_TASK_COLUMNS = ("Route", "Task", "ID", *_COUNTS, "State")
_TASK_STATS = Listing({name: name.upper() for name in _TASK_COLUMNS}, _TASK_COLUMNS)
_SHORT_ID = 12


def _row(route: Any) -> Row:
    rate, errors, latency = traffic_texts(route)
    certificate = route["Certificate"] or dict.fromkeys(("Issuer", "ExpiresAt", "Error"), "")
    state = f" ({certificate['State']})" if certificate["Error"] else ""
    return {
        "ID": route["Host"] + route["Path"],
        "Route": route["Host"] + route["Path"],
        "Host": route["Host"],
        "Path": route["Path"],
        "URL": route["URL"],
        "Service": route["ServiceName"],
        "Port": str(route["Port"] or ""),
        "Options": ",".join(route["Options"]),
        "Tasks": f"{route['HealthyTasks']}/{route['DesiredTasks']}",
        "Certificate": certificate["Issuer"] + state,
        "Expires": minute_of(certificate["ExpiresAt"]),
        "Error": route["Error"] or route.get("Failure") or certificate["Error"],
        "Rate": rate,
        "Errors": errors,
        "Latency": latency,
        **{name: str(route["Traffic"].get(name, "-")) for name in _COUNTS},
    }


def _list_task_rows(route: Any) -> list[Row]:
    return [
        {
            "Route": route["Host"] + route["Path"],
            "Task": task["Name"],
            "ID": task["TaskID"][:_SHORT_ID],
            **{name: str(task[name]) for name in _COUNTS},
            "State": "avoided" if task["IsAvoided"] else "",
        }
        for task in route["Tasks"]
    ]


def _fetch_routes(console: Console, services: list[str]) -> list[Any]:
    ids = {fetch(console, name)["ID"] for name in services}
    routes = console.engine.get(ROUTES_PATH)
    return [route for route in routes if not ids or route["ServiceID"] in ids]


def _list(console: Console, flags: Flags, arguments: list[str]) -> None:
    common.show(console, flags, _LIST, list(map(_row, _fetch_routes(console, arguments))))


def _stats(console: Console, flags: Flags, arguments: list[str]) -> None:
    routes = _fetch_routes(console, arguments)
    if flags.is_on("tasks"):
        rows = [row for route in routes for row in _list_task_rows(route)]
        common.show(console, flags, _TASK_STATS, rows)
    else:
        common.show(console, flags, _STATS, list(map(_row, routes)))


def print_addresses(console: Console, services: Collection[str]) -> None:
    """Print where the services with these names or IDs answer, and wait for their certificates.

    Raises:
        RuntimeFailedError: no task listens on the port of a route.
    """
    hosts, failures = set[str](), []
    for route in console.engine.get(ROUTES_PATH):
        if route["ServiceName"] not in services and route["ServiceID"] not in services:
            continue
        if route["Error"]:
            what = f"route {route['Host']}{route['Path']}" if route["Host"] else "a route"
            problem = f"{what} of {route['ServiceName']} is not served: {route['Error']}"
            if route.get("ClosedTasks") and not route["HealthyTasks"]:
                failures.append(problem)
            else:
                console.warn(f"WARNING: {problem}")
        elif not route["DesiredTasks"] and "redirect=" not in ",".join(route["Options"]):
            console.line(f"Service {route['ServiceName']} has no tasks to serve {route['URL']}")
        else:
            console.line(f"Service {route['ServiceName']} is available at {route['URL']}")
            if route["Certificate"] and route["Certificate"]["Error"]:
                hosts.add(route["Host"])
    warn_about(console, hosts)
    if failures:
        raise RuntimeFailedError("\n".join([*failures, _LISTEN_ADVICE]))


LIST = Spec(_list, (common.FORMAT,), "[OPTIONS] [SERVICE...]", most=None)
STATS = Spec(
    _stats,
    (common.FORMAT, Flag("tasks", "", "Show the requests of each task")),
    "[OPTIONS] [SERVICE...]",
    most=None,
)

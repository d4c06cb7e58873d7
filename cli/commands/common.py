"""Functions that several commands use: for names, filters, repeated requests and progress."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Any

from cli.connection.transport import filters
from cli.errors import CommandError, DaemonError, joined
from cli.output.views import Listing, Row, inspect, render
from cli.parsing.flags import Flag, Flags, filter_pair, grouped, unsigned
from cli.program import Console
from proto.errors import SwarmError
from proto.services.labelhints import warn_of_labels
from proto.states import TaskState

POLL_SECONDS = 0.2
_FIRST_POLL_SECONDS, _PAUSE_SHARE = 0.01, 0.05
_PROMPT_END_SECONDS = 1.0
STALE_SECONDS_MAX = 60.0
"""How long a command waits for a manager whose answers may be stale."""
UP_TO_DATE = {"_up-to-date": ["true"]}
"""The filter for tasks that were made from the present spec of their service."""

FORMAT_HELP = "Format output: 'table', 'table TEMPLATE', 'json', or a Go template for each line"

FILTER = Flag(
    "filter", "filter", "Filter output based on conditions provided", "f", filter_pair, many=True
)
FORMAT = Flag("format", "string", FORMAT_HELP)
INSPECT_FORMAT = Flag("format", "string", "Format output: 'json' or a Go template", "f")
PRETTY = Flag("pretty", "", "Print the information in a human friendly format")
QUIET_IDS = Flag("quiet", "", "Only display IDs", "q")
NO_TRUNC = Flag("no-trunc", "", "Do not truncate output")
NO_RESOLVE = Flag("no-resolve", "", "Do not map IDs to Names")
ENV_FILE = Flag("env-file", "list", 'File of variables, or "none" (default ".env")', many=True)
WAIT_TIMEOUT = Flag("wait-timeout", "uint", "Fail after waiting so many seconds", "", unsigned)
DETACH = Flag("detach", "", "Exit immediately instead of waiting for the service to converge", "d")
FORCE_EVICTION = Flag("force", "", "Go ahead even if tasks with local volumes have to stop")
QUIET_PROGRESS = Flag("quiet", "", "Suppress progress output", "q")
# The flags of both `node ps` and `service ps`.
TASKS = (FILTER, FORMAT, NO_RESOLVE, NO_TRUNC, Flag("quiet", "", "Only display task IDs", "q"))


def filters_of(flags: Flags, **more: Sequence[str]) -> str | None:
    """Encode the filters that the user gave, together with some of the command's own."""
    found = grouped(flags.many("filter"))
    for key, values in more.items():
        found.setdefault(key, []).extend(values)
    return filters(found)


def confirm(console: Console, what: str, command: str) -> None:
    """Ask the user whether `what` may be removed.

    Raises:
        CommandError: the answer is not yes.
    """
    console.write(f"WARNING! This will remove {what}.\nAre you sure you want to continue? [y/N] ")
    console.flush()
    if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
        raise CommandError(f"{command} has been cancelled")


def each(
    references: Iterable[str], act: Callable[[str], object], *, forgives_missing: bool = False
) -> None:
    """Call a function for each object that the user named, and report all failures at the end.

    With `forgives_missing` an object that does not exist is no failure.

    Raises:
        CommandError: at least one call failed.
    """
    errors: list[SwarmError] = []
    for reference in references:
        try:
            act(reference)
        except DaemonError as error:
            if not (forgives_missing and error.is_not_found):
                errors.append(error)
    if errors:
        raise joined(errors)


def inspect_all(
    console: Console,
    flags: Flags,
    references: Sequence[str],
    fetch: Callable[[str], Any],
    shape: Mapping[str, object],
) -> None:
    """Write the named objects as JSON or by a template, even if some of them do not exist.

    Raises:
        CommandError: at least one object does not exist.
    """
    found: list[Any] = []
    errors: list[SwarmError] = []
    for reference in references:
        try:
            found.append(fetch(reference))
        except DaemonError as error:
            errors.append(error)
    console.write(inspect(found, flags.text("format"), shape))
    if errors:
        raise joined(errors)


def show(console: Console, flags: Flags, view: Listing, rows: Sequence[Row]) -> None:
    """Write a list in the format that --format and --quiet ask for."""
    form, quiet = flags.text("format"), flags.is_on("quiet")
    if console.has_colours and form in {"", "table"} and not quiet:
        # The table has escaped what comes from others, and would lose its colours by `write`.
        console.control(render(view, rows, in_colour=True))
    else:
        console.write(render(view, rows, form, quiet=quiet))


def check_pretty(flags: Flags) -> None:
    """Refuse --pretty together with --format."""
    if flags.is_on("pretty") and flags.text("format"):
        raise CommandError("--format is incompatible with human friendly format")


def node_names(console: Console, *, resolve: bool = True) -> dict[str, str]:
    """Return the host names of all nodes by ID.

    The result is empty if `resolve` is false or the daemon does not list its nodes.
    """
    if not resolve:
        return {}
    try:
        nodes = console.engine.get("/nodes")
    except DaemonError:
        # As in Docker's client, the command then shows IDs instead of names.
        return {}
    return {
        node["ID"]: node["Spec"].get("Name") or node.get("Description", {}).get("Hostname", "")
        for node in nodes
    }


def service_names(console: Console, *, resolve: bool = True) -> dict[str, str]:
    """Return the names of all services by ID; none if `resolve` is false or there is no answer."""
    if not resolve:
        return {}
    try:
        services = console.engine.get("/services")
    except DaemonError:
        return {}
    return {service["ID"]: service["Spec"].get("Name", "") for service in services}


def own_node(console: Console, reference: str) -> str:
    """Return the ID of this node for the reference `self`, and any other reference unchanged.

    Raises:
        CommandError: this node is in no swarm.
    """
    if reference != "self":
        return reference
    console.require_own_node("self")
    swarm = console.engine.get("/info").get("Swarm") or {}
    if not swarm.get("NodeID"):
        # This request fails, and the daemon's message says why the node has no ID.
        console.engine.get("/nodes")
        raise CommandError("node ID not found in /info")
    return str(swarm["NodeID"])


def print_label_warnings(console: Console, labels: Iterable[str], kind: str) -> None:
    """Warn of misspelt labels on a kind of object for which the API returns no warnings."""
    for warning in warn_of_labels(labels, kind, f"the {kind}"):
        console.warn(f"WARNING: {warning}")


def print_warnings(console: Console, answer: Any) -> None:
    """Print the warnings in a daemon's answer."""
    found = answer or {}
    for warning in (*(found.get("Warnings") or ()), found.get("Warning")):
        if warning:
            console.warn(warning)


def pause_polling(console: Console, began: float) -> None:
    """Sleep between two polls: the longer a wait has lasted, the less a delay adds to it."""
    pause = _FIRST_POLL_SECONDS + _PAUSE_SHARE * (console.monotonic - began)
    time.sleep(min(pause, POLL_SECONDS))


def await_end(
    console: Console,
    query: dict[str, str | None],
    what: str,
    check: Callable[[], None] = lambda: None,
    *,
    services: Container[str] | None = None,
) -> None:
    """Wait until no container of some tasks runs any more, on nodes that can say so.

    Args:
        console: where the user is.
        query: chooses the tasks.
        what: names their containers in a message.
        check: raises an error if they will not end.
        services: the IDs of those whose tasks count, for removed ones, which no filter can name.
    """
    began, down = console.monotonic, dict[str, str]()
    while True:
        places = {
            task.get("NodeID", "")
            for task in console.engine.get("/tasks", query)
            if not TaskState[task["Status"]["State"].upper()].is_terminal
            if services is None or task["ServiceID"] in services
        }
        # Most containers end sooner, and need no list of the nodes.
        if places and console.monotonic > began + _PROMPT_END_SECONDS:
            down = {
                node["ID"]: node["Description"]["Hostname"]
                for node in console.engine.get("/nodes")
                if node["Status"].get("State") == "down"
            }
        if places <= down.keys():
            break
        check()
        pause_polling(console, began)
    for name in sorted(down[place] for place in places):
        console.warn(f"node {name} is down: it will stop {what} when it reconnects")


def select_active(nodes: Iterable[Any]) -> frozenset[str]:
    """Return the IDs of the nodes that are not down."""
    return frozenset(node["ID"] for node in nodes if node["Status"].get("State") != "down")

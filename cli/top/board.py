"""What `swarm top` knows of a cluster, and what it asks the daemon for next. Pure.

A cluster may have ten thousand services, so their list is fetched once. Afterwards the daemon's
events name the services and nodes that changed. Tasks cause no events: the services on the screen
are asked for again each `PERIOD_SECONDS`, with the tasks of the selected one. However long answers
take, the daemon works for this program a tenth of the time at most.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from cli.formats.node import node_rows
from cli.formats.service import ID_WIDTH, natural_key, service_rows
from cli.formats.task import task_name, task_rows
from cli.specs.routes import has_routes, traffic_texts
from cli.stats.rows import format_node
from proto.text import printable

PERIOD_SECONDS = 1.0
IDLE_SHARE = 10
"""How many times as long as an answer took nothing is asked."""

SERVICES_AT_ONCE = 100
"""More services than this are not asked for by name: the list of all of them costs less."""

ROWS_MAX = 500
"""The most rows of a table. Nobody reads further, but types a part of the name."""

Object = Mapping[str, Any]


class Selection(NamedTuple):
    """The service or node whose tasks are shown."""

    kind: str = ""
    id: str = ""


class Questions(NamedTuple):
    """What to ask the daemon for.

    Attributes:
        services: the IDs of services; None for all services.
        nodes: whether to ask for the nodes.
        tasks: the service or node whose tasks are wanted.
    """

    services: tuple[str, ...] | None
    nodes: bool
    tasks: Selection


class Answers(NamedTuple):
    """The daemon's answers; None where nothing was asked.

    `warning` says that they may be out of date, as without a majority of the managers. `seconds` is
    how long the daemon worked for them.
    """

    services: Sequence[Object] | None
    nodes: Sequence[Object] | None
    tasks: Sequence[Object]
    warning: str = ""
    seconds: float = 0.0
    routes: Sequence[Object] = ()


class Cell(NamedTuple):
    """A cell of a table, with its field's name, by which `colours` chooses the colour."""

    field: str
    text: str


Rows = list[tuple[str, tuple[Cell, ...]]]
"""For each row the ID of its object, and its cells."""


class Board:
    """The state of the screen, without the screen.

    Attributes:
        selection: the service or node whose tasks are shown.
        due: when to ask next, on the clock of the other methods.
        warning: that of the last answers.
    """

    def __init__(self) -> None:
        """Begin without any knowledge, so that everything is asked for at once."""
        self.selection = Selection()
        self.due = 0.0
        self.warning = ""
        self._services: dict[str, Object] = {}
        # The names of the services by ID, sorted: sorting thousands of them takes a while.
        self._names: dict[str, str] = {}
        self._nodes: dict[str, Object] = {}
        self._stats: dict[str, Object] = {}
        self._tasks: Sequence[Object] = ()
        self._routes: Sequence[Object] = ()
        self._shown: tuple[str, ...] = ()
        self._last_seconds = 0.0
        self._changed: set[str] = set()
        self._has_all_services = False
        self._has_all_nodes = False
        # Whether something has changed, or may have, since the last questions were asked.
        self._are_services_outdated = self._are_nodes_outdated = False

    def restart(self, now: float) -> None:
        """Ask for everything again: events may have been missed."""
        self._has_all_services = self._has_all_nodes = False
        self._are_services_outdated = self._are_nodes_outdated = True
        self._changed.clear()
        self.due = now

    def hear(self, event: Object) -> None:
        """Note what an event says of a service or a node."""
        if event["Type"] == "service":
            self._changed.add(event["Actor"]["ID"])
        elif event["Type"] == "node":
            self._has_all_nodes, self._are_nodes_outdated = False, True

    def look(self, shown: Iterable[str], selection: Selection, now: float) -> None:
        """Note which services are on the screen, and whose tasks are wanted."""
        self._shown = tuple(shown)[:SERVICES_AT_ONCE]
        if selection != self.selection:
            self.selection, self._tasks, self.due = selection, (), now

    def questions(self) -> Questions:
        """Return what is to be asked now."""
        wanted = tuple(sorted({*self._changed, *self._shown}))
        has_many = len(wanted) > SERVICES_AT_ONCE or not self._has_all_services
        self._changed.clear()
        self._are_services_outdated = self._are_nodes_outdated = False
        return Questions(None if has_many else wanted, not self._has_all_nodes, self.selection)

    def routed(self) -> tuple[str, ...]:
        """Return the IDs of the services on the screen that have routes."""
        shown = filter(None, map(self._services.get, self._shown))
        return tuple(service["ID"] for service in shown if has_routes(service["Spec"]))

    def answer(self, questions: Questions, answers: Answers, now: float) -> None:
        """Take over what the daemon has answered.

        Args:
            questions: what was asked.
            answers: the answers.
            now: when the last answer was there.
        """
        self.warning, self._routes = answers.warning, answers.routes
        if answers.services is not None:
            asked = self._services if questions.services is None else questions.services
            found = {service["ID"]: service for service in answers.services}
            gone = set(asked) - found.keys()
            self._services = {
                key: service for key, service in self._services.items() if key not in gone
            } | found
            self._has_all_services |= questions.services is None and not self._are_services_outdated
            names = {key: str(one["Spec"]["Name"]) for key, one in self._services.items()}
            if names != self._names:
                ordered = sorted(names.items(), key=lambda pair: natural_key(pair[1]))
                self._names = dict(ordered)
        if answers.nodes is not None:
            self._nodes = {node["ID"]: node for node in answers.nodes}
            self._has_all_nodes = not self._are_nodes_outdated
        if questions.tasks == self.selection:
            self._tasks = answers.tasks
            # One slow answer may have waited for a restart or an election, which is no work.
            usual_seconds = min(self._last_seconds, answers.seconds)
            self._last_seconds = answers.seconds
            self.due = now + max(PERIOD_SECONDS, IDLE_SHARE * usual_seconds)

    def note_stats(self, stats: Iterable[Object]) -> None:
        """Take over what the nodes use now."""
        self._stats = {row["ID"]: format_node(row) for row in stats}

    def fail(self, now: float) -> None:
        """Begin anew after a request that was not answered."""
        self.restart(now + PERIOD_SECONDS)

    # --- what the screen shows ---

    def name_of(self, selection: Selection) -> str:
        """Return the name of a service or node; "" if it is not there any more."""
        if selection.kind == "service":
            return self._names.get(selection.id, "")
        return self._node_names().get(selection.id, "")

    def task_name(self, identifier: str) -> str:
        """Return a task's name, or the beginning of its ID if nobody knows the task any more."""
        for task in self._tasks:
            if task["ID"] == identifier:
                return printable(task_name(task, self._names))
        return identifier[:ID_WIDTH]

    def has_terminal(self, target: Selection) -> bool:
        """Tell whether the containers of a service or task have a terminal."""
        service = self._services.get(target.id)
        specs = [service["Spec"]["TaskTemplate"]] if service is not None else []
        specs += [task["Spec"] for task in self._tasks if task["ID"] == target.id]
        return any((spec.get("ContainerSpec") or {}).get("TTY") for spec in specs)

    def service_table(self, part: str = "") -> Rows:
        """Return the rows of the services whose names contain `part`, sorted by name."""
        fields = ("Name", "Replicas", "Image", "Ports")
        found = [key for key, name in self._names.items() if part in name][:ROWS_MAX]
        return [_row(key, service_rows([self._services[key]])[0], fields) for key in found]

    def route_table(self) -> Rows:
        """Return the rows of the routes of the services on the screen."""
        fields = ("Route", "Service", "Rate", "Errors", "Latency")
        rows: Rows = []
        for route in [route for route in self._routes if route["Host"]][:ROWS_MAX]:
            name = route["Host"] + route["Path"]
            texts = (name, route["ServiceName"], *traffic_texts(route))
            key = f"{route['ServiceID']} {name}"
            rows.append(_row(key, dict(zip(fields, texts, strict=True)), fields))
        return rows

    def node_table(self) -> Rows:
        """Return the rows of the nodes, sorted by name."""
        unknown = dict.fromkeys(("CPU", "MemoryPercent", "DiskPercent"), "-")
        fields = ("Hostname", "Status", "Availability", "ManagerStatus", *unknown)
        return [
            _row(str(row["ID"]), {**self._stats.get(str(row["ID"]), unknown), **row}, fields)
            for row in node_rows(self._nodes.values(), {})[:ROWS_MAX]
        ]

    def task_table(self, now: float) -> Rows:
        """Return the rows of the selected tasks, with earlier ones below the last of their slot.

        Args:
            now: seconds since 1970.
        """
        rows = task_rows(self._tasks, self._names, self._node_names(), now=now, truncate=False)
        fields = ("Name", "Node", "CurrentState", "Error")
        return [_row(str(row["ID"]), row, fields) for row in rows[:ROWS_MAX]]

    def summary(self) -> str:
        """Return one line about the whole cluster."""
        ready = sum(node["Status"].get("State") == "ready" for node in self._nodes.values())
        # A job that has completed, or waits for its next run, has fewer tasks than it may have.
        lasting = (one for one in self._services.values() if "JobStatus" not in one)
        wanting = sum(
            status.get("RunningTasks", 0) < status.get("DesiredTasks", 0)
            for status in (one.get("ServiceStatus") or {} for one in lasting)
        )
        missing = f", {wanting} with missing tasks" if wanting else ""
        return f"{ready} of {len(self._nodes)} nodes ready, {len(self._services)} services{missing}"

    def _node_names(self) -> dict[str, str]:
        return {
            key: str((node.get("Description") or {}).get("Hostname", ""))
            for key, node in self._nodes.items()
        }


def _row(
    identifier: str, row: Mapping[str, object], fields: Iterable[str]
) -> tuple[str, tuple[Cell, ...]]:
    return identifier, tuple(Cell(field, printable(str(row[field]))) for field in fields)

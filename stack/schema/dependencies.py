"""Checks which services of a manifest depend on which others, and sorts them by that. Pure."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Mapping
from graphlib import CycleError, TopologicalSorter
from typing import Any, NamedTuple

from proto.services.choices import SCHEDULE
from proto.services.dependencies import DEPENDS_ON, Condition, dependencies_of, dependencies_text
from proto.text import did_you_mean
from stack.schema.values import Spot, is_false

CONDITIONS = {
    "service_started": Condition.STARTED,
    "service_healthy": Condition.HEALTHY,
    "service_completed_successfully": Condition.COMPLETED,
}

ONE_OFF_RESTARTS = 2
"""How often a failed one-off service is restarted, unless its file has a policy."""

Services = dict[str, dict[str, Any]]


class Mention(NamedTuple):
    """Where a file says that a service depends on another one, and whether that has to exist."""

    spot: Spot
    is_required: bool
    is_loose: bool = False
    """Whether it is an item of a list, which Docker's client accepts whatever it says."""


Mentions = dict[tuple[str, str], Mention]
"""The mention of each dependency, by the names of both services."""


def mentions_of(name: str, value: Any, spot: Spot) -> Mentions:
    """Return the mentions in the key `depends_on` of a service, as it is written."""
    spots = {}
    for i, other in enumerate(value if isinstance(value, list) else ()):
        if isinstance(other, str):
            spots[other] = Mention(spot.at(i), is_required=True, is_loose=True)
    for other, item in value.items() if isinstance(value, dict) else ():
        required = item.get("required", True) if isinstance(item, dict) else True
        spots[other] = Mention(spot.at(other), not is_false(required))
    return {(name, other): mention for other, mention in spots.items()}


def checked_dependencies(services: Services, disabled: Services, mentions: Mentions) -> Services:
    """Return the services without dependencies on others that need not exist, and do not.

    Args:
        services: the services of the stack.
        disabled: those that belong to inactive profiles.
        mentions: where the files name the dependencies.

    A dependency on a service that does not exist, or on oneself through others, is reported at its
    mention: as a warning if it is loose, otherwise as an error.
    """
    graph: dict[str, dict[str, str]] = {}
    for name, service in services.items():
        graph[name] = {}
        for other, condition in service.get("depends_on", {}).items():
            spot, is_required, is_loose = mentions[name, other]
            if other in services:
                graph[name][other] = condition
            elif other in disabled and is_required:
                profiles = " or ".join(disabled[other]["profiles"])
                reason = f"which is only active with the profile {profiles}"
                spot.fail(spot.wrong(f"refers to the service {other}, {reason}"))
            elif is_loose:
                spot.warn(f"is ignored: the service {other} does not exist")
            elif is_required:
                reason = f"which does not exist{did_you_mean(other, services)}"
                spot.fail(spot.wrong(f"refers to the service {other}, {reason}"))
    _break_cycles(graph, mentions)
    return {
        name: {key: item for key, item in service.items() if key != "depends_on"}
        | ({"depends_on": graph[name]} if graph[name] else {})
        for name, service in services.items()
    }


def _break_cycles(graph: dict[str, dict[str, str]], mentions: Mentions) -> None:
    """Remove the loose dependencies within cycles; report a cycle that remains, and remove it."""
    dependants: dict[str, list[str]] = {name: [] for name in graph}
    for name, others in graph.items():
        for other in others:
            dependants[other].append(name)
    cyclic = _blocked(graph) & _blocked(dependants)
    for name in sorted(cyclic):
        for other in [other for other in graph[name] if other in cyclic]:
            if mentions[name, other].is_loose:
                mentions[name, other].spot.warn("is ignored: it is part of a dependency cycle")
                del graph[name][other]
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        # Each of the names is a dependency of the next one; the first is also the last.
        cycle = error.args[1][::-1]
        spot = mentions[cycle[0], cycle[1]].spot
        spot.fail(spot.wrong(f"creates a dependency cycle: {' -> '.join(cycle)}"))
        for name in cyclic:
            graph[name].clear()


def _blocked(graph: Mapping[str, Iterable[str]]) -> set[str]:
    """Return the names that are in a cycle, or that depend on one."""
    sorter, blocked = TopologicalSorter(graph), set(graph)
    with contextlib.suppress(CycleError):  # The sorter still yields all that no cycle blocks.
        sorter.prepare()
    while ready := sorter.get_ready():
        blocked.difference_update(ready)
        sorter.done(*ready)
    return blocked


def in_order(services: Mapping[str, dict[str, Any]]) -> list[str]:
    """Return the names of the services, each after those that it depends on.

    Raises:
        CycleError: a service depends on itself, directly or through others.
    """
    graph = {name: service.get("depends_on", ()) for name, service in services.items()}
    return list(TopologicalSorter(graph).static_order())


def dependencies_label(dependencies: Mapping[str, str]) -> str:
    """Return the label by which managers honour the key `depends_on`."""
    return dependencies_text(
        {name: CONDITIONS.get(word, Condition.ORDER) for name, word in dependencies.items()}
    )


def _list_one_offs(services: Mapping[str, dict[str, Any]]) -> set[str]:
    """Return the services whose completion another awaits, apart from cron jobs."""
    labels = {name: s.get("deploy", {}).get("labels", {}) for name, s in services.items()}
    found = set()
    for name, service in services.items():
        label = labels[name].get(DEPENDS_ON, dependencies_label(service.get("depends_on", {})))
        conditions = dependencies_of({DEPENDS_ON: label}).items()
        found |= {other for other, condition in conditions if condition is Condition.COMPLETED}
    return {name for name in found & services.keys() if SCHEDULE not in labels[name]}


def apply_one_off_policies(services: Mapping[str, dict[str, Any]]) -> Services:
    """Give one-off services a restart policy that ends, where the file names none."""
    found = dict(services)
    for name in _list_one_offs(services):
        service = dict(services[name])
        deploy = service.get("deploy", {})
        policy = deploy.get("restart_policy", {})
        if "condition" in policy or service.get("restart", "") not in {"", "no"}:
            continue
        is_single = service.pop("restart", "") == "no" and not policy
        retries = {"condition": "on-failure", "max_attempts": ONE_OFF_RESTARTS}
        policy = {"condition": "none"} if is_single else retries | policy
        found[name] = service | {"deploy": deploy | {"restart_policy": policy}}
    return found

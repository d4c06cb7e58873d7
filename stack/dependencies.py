"""Checks which services of a manifest depend on which others, and sorts them by that. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from graphlib import CycleError, TopologicalSorter
from typing import Any, NamedTuple

from proto.dependencies import Condition, dependencies_text
from proto.text import did_you_mean
from stack.reading import Spot, flag

CONDITIONS = {
    "service_started": Condition.STARTED,
    "service_healthy": Condition.HEALTHY,
    "service_completed_successfully": Condition.COMPLETED,
}

Services = dict[str, dict[str, Any]]


class Mention(NamedTuple):
    """Where a file says that a service depends on another one, and whether that has to exist."""

    spot: Spot
    is_required: bool


Mentions = dict[tuple[str, str], Mention]
"""The mention of each dependency, by the names of both services."""


def mentions_of(name: str, value: Any, spot: Spot) -> Mentions:
    """Return the mentions in the key `depends_on` of a service; the value has been checked."""
    if isinstance(value, list):
        spots = {other: Mention(spot.at(i), is_required=True) for i, other in enumerate(value)}
    else:
        spots = {
            other: Mention(here, is_required=flag(item.get("required", True), here))
            for other, item in (value or {}).items()
            for here in (spot.at(other),)
        }
    return {(name, other): mention for other, mention in spots.items()}


def checked_dependencies(services: Services, disabled: Services, mentions: Mentions) -> Services:
    """Return the services without dependencies on others that need not exist, and do not.

    Args:
        services: the services of the stack.
        disabled: those that belong to inactive profiles.
        mentions: where the files name the dependencies.

    Raises:
        InvalidError: a service depends on one that does not exist, or on itself through others.
    """
    found = {}
    for name, service in services.items():
        kept = {}
        for other, condition in service.get("depends_on", {}).items():
            mention = mentions[name, other]
            if other in services:
                kept[other] = condition
            elif other in disabled and mention.is_required:
                profiles = " or ".join(disabled[other]["profiles"])
                raise mention.spot.wrong(
                    f"refers to the service {other}, which is only active with the profile "
                    f"{profiles}"
                )
            elif mention.is_required:
                raise mention.spot.wrong(
                    f"refers to the service {other}, which does not "
                    f"exist{did_you_mean(other, services)}"
                )
        found[name] = {key: item for key, item in service.items() if key != "depends_on"}
        if kept:
            found[name]["depends_on"] = kept
    try:
        in_order(found)
    except CycleError as error:
        # Each of the names is a dependency of the next one; the first is also the last.
        cycle = error.args[1][::-1]
        raise mentions[cycle[0], cycle[1]].spot.wrong(
            f"creates a dependency cycle: {' -> '.join(cycle)}"
        ) from None
    return found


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

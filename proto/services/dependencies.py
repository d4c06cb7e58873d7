"""What a service waits for before its first tasks start: the label `swarm.depends.on`. Pure.

The label is a list such as `db=healthy,cache`. A name alone only gives an order: the service waits
until the other one has started, but for `ORDER_SECONDS_MAX` at most. A label survives updates by
every client, and compose files can set it for Docker's client as well, which ignores `depends_on`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from enum import StrEnum

from proto.errors import InvalidError

DEPENDS_ON = "swarm.depends.on"
RUNS_ONCE = "swarm.job.once"
"""With `true`, a service is one-off, and each deployment runs it unless it is still running."""
ENDS_ON_EXIT = "swarm.restart.default"
"""The leader's mark on a project's service that has `on-failure` since its file names none."""
ORDER_SECONDS_MAX = 30.0


def runs_once(labels: Mapping[str, str]) -> bool:
    """Tell whether a service's labels ask for a run with each deployment."""
    return labels.get(RUNS_ONCE) == "true"


class Condition(StrEnum):
    """What another service has to be before a service starts."""

    ORDER = ""
    STARTED = "started"
    HEALTHY = "healthy"
    COMPLETED = "completed"


_ITEM = re.compile(
    rf"([A-Za-z0-9][A-Za-z0-9_.-]*)(?:=({'|'.join(filter(None, Condition))}))?", re.ASCII
)


def dependencies_of(labels: Mapping[str, str]) -> dict[str, Condition]:
    """Return the conditions in a service's labels, by the names of the other services.

    `check_dependencies` refuses labels that are not valid, so what is not is ignored here.
    """
    matches = (_ITEM.fullmatch(item) for item in _items(labels))
    return {match[1]: Condition(match[2] or "") for match in matches if match}


def check_dependencies(labels: Mapping[str, str]) -> None:
    """Refuse an invalid value of the label.

    Raises:
        InvalidError: the message has an example.
    """
    for item in _items(labels):
        if _ITEM.fullmatch(item) is None:
            words = " or ".join(filter(None, Condition))
            raise InvalidError(
                f"the service label {DEPENDS_ON} has {item[:60]!r}: use a service name and a "
                f"condition ({words}), such as db=healthy,cache=started"
            )


def _items(labels: Mapping[str, str]) -> list[str]:
    text = labels.get(DEPENDS_ON, "")
    return [item.strip() for item in text.split(",")] if text else []


def dependencies_text(dependencies: Mapping[str, Condition]) -> str:
    """Return the value of the label that means these conditions."""
    return ",".join(
        f"{name}={condition}" if condition else name for name, condition in dependencies.items()
    )

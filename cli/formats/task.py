"""Turns the Engine's JSON of tasks into the rows of `service ps` and `node ps`. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from cli.formats.service import ID_WIDTH, natural_key, shown_image
from cli.output.tables import capitalised, ellipsis
from cli.output.views import Listing, Row
from gotext.durations import human_duration, parse_instant
from proto.parsing import names

ERROR_WIDTH = 30
EARLIER = r" \_ "
"""Comes before the name of an earlier task of the same slot."""

VIEW = Listing(
    headers={
        "ID": "ID",
        "Name": "NAME",
        "_Name": "NAME",
        "Image": "IMAGE",
        "Node": "NODE",
        "DesiredState": "DESIRED STATE",
        "CurrentState": "CURRENT STATE",
        "Error": "ERROR",
        "Ports": "PORTS",
        "Files": "FILES",
    },
    columns=(*("ID", "_Name", "Image", "Node", "DesiredState", "CurrentState", "Error", "Ports"),),
    raw=(
        ("id", "ID"),
        ("name", "Name"),
        ("image", "Image"),
        ("node", "Node"),
        ("desired_state", "DesiredState"),
        ("current_state", "CurrentState"),
        ("error", "Error"),
        ("ports", "Ports"),
    ),
)


def task_rows(
    tasks: Iterable[Mapping[str, Any]],
    services: Mapping[str, str],
    nodes: Mapping[str, str],
    *,
    now: float,
    truncate: bool = True,
    is_table: bool = True,
) -> list[Row]:
    """Return the rows sorted by name, and for each slot the latest task first.

    Args:
        tasks: the tasks in the Engine's JSON.
        services: the names of services by ID. An ID without a name is shown itself.
        nodes: the host names of nodes by ID. An ID without a name is shown itself.
        now: the present time in seconds since 1970.
        truncate: whether to shorten IDs, images and errors.
        is_table: whether to indent earlier tasks of a slot.
    """
    named = [(task_name(task, services), task) for task in tasks]
    # The second sort is stable, so tasks with the same name stay in the order of the first.
    named.sort(key=lambda pair: pair[1].get("CreatedAt", ""), reverse=True)
    named.sort(key=lambda pair: natural_key(pair[0]))
    rows: list[Row] = []
    previous = ""
    for name, task in named:
        shown = EARLIER + name if name == previous and is_table else name
        node_id = task.get("NodeID", "")
        rows.append(
            {
                "ID": task["ID"][:ID_WIDTH] if truncate else task["ID"],
                "Name": shown,
                "_Name": shown,
                "Image": _image(task, truncate=truncate),
                "Node": nodes.get(node_id, node_id),
                "DesiredState": capitalised(task.get("DesiredState", "")),
                "CurrentState": _state(task["Status"], now),
                "Error": _error(task["Status"], truncate=truncate),
                "Ports": _ports(task["Status"]),
                "Files": _files(task["Status"]),
            }
        )
        previous = name
    return rows


def task_name(task: Mapping[str, Any], services: Mapping[str, str]) -> str:
    """Return a task's name: its service and its slot, or its node if the service is global."""
    service = task.get("ServiceID", "")
    name = services.get(service, service)
    return names.task_name(name, task.get("Slot", 0), task.get("NodeID", ""))


def _image(task: Mapping[str, Any], *, truncate: bool) -> str:
    image = str((task["Spec"].get("ContainerSpec") or {}).get("Image", ""))
    return shown_image(image) if truncate else image


def _state(status: Mapping[str, Any], now: float) -> str:
    return f"{capitalised(status.get('State', ''))} {since(status, now)} ago"


def since(status: Mapping[str, Any], now: float) -> str:
    """Write for how long a task has had its state."""
    begun = parse_instant(status.get("Timestamp", ""))
    return human_duration(now - begun).lower() if begun is not None else "some time"


def _error(status: Mapping[str, Any], *, truncate: bool) -> str:
    # Docker's client prints the line breaks in an error, which damages the table.
    error = " ".join(status.get("Err", "").split("\n"))
    if truncate:
        error = ellipsis(error, ERROR_WIDTH)
    return f'"{error}"' if error else ""


def _ports(status: Mapping[str, Any]) -> str:
    ports = (status.get("PortStatus") or {}).get("Ports") or []
    return ",".join(
        f"*:{port.get('PublishedPort', 0)}->{port['TargetPort']}/{port['Protocol']}"
        for port in ports
    )


def _files(status: Mapping[str, Any]) -> str:
    """Return the secrets and configs that the task's container has, each with its version."""
    fields = ("SecretVersions", "ConfigVersions")
    versions = [pair for field in fields for pair in sorted((status.get(field) or {}).items())]
    return ",".join(f"{name}:{version}" for name, version in versions)

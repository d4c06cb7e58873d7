"""Turns the Engine's JSON of containers into the rows of `container ls`. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from cli.output.views import Listing, Row

_SHORT_ID_LENGTH = 12

VIEW = Listing(
    headers={
        "ID": "CONTAINER ID",
        "Names": "NAMES",
        "Image": "IMAGE",
        "Command": "COMMAND",
        "State": "STATE",
        "Status": "STATUS",
        "Ports": "PORTS",
        "Labels": "LABELS",
        "Collection": "COLLECTION",
    },
    columns=("ID", "Names", "Image", "Status", "Ports"),
)
EVERYWHERE = VIEW._replace(
    headers={**VIEW.headers, "Node": "NODE"}, columns=("Node", *VIEW.columns)
)


def container_rows(
    containers: Iterable[Mapping[str, Any]], nodes: Mapping[str, str] | None, *, is_whole: bool
) -> list[Row]:
    """Return the rows; `nodes` has names for a list of all nodes, and `is_whole` keeps long IDs."""
    return [
        {
            "ID": row["Id"] if is_whole else row["Id"][:_SHORT_ID_LENGTH],
            "Names": ",".join(name.removeprefix("/") for name in row["Names"]),
            **{field: row[field] for field in ("Image", "Command", "State", "Status")},
            "Ports": ", ".join(dict.fromkeys(map(_port_text, row["Ports"] or ()))),
            "Labels": ",".join(f"{k}={v}" for k, v in sorted((row["Labels"] or {}).items())),
            "Collection": row.get("Collection", "/"),
            **({} if nodes is None else {"Node": nodes.get(row["NodeID"], row["NodeID"])}),
        }
        for row in containers
    ]


def _port_text(port: Mapping[str, Any]) -> str:
    inner = f"{port['PrivatePort']}/{port['Type']}"
    if not port.get("PublicPort"):
        return inner
    address = port.get("IP", "")
    host = "*" if address in {"", "0.0.0.0", "::"} else address  # noqa: S104 -- only shown
    return f"{host}:{port['PublicPort']}->{inner}"

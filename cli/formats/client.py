"""Turns the clients' certificates into the rows of `client ls`. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from cli.output.views import Listing, Row
from gotext.durations import human_duration, parse_instant

VIEW = Listing(
    headers={
        "ID": "ID",
        "Name": "NAME",
        "User": "USER",
        "CreatedAt": "CREATED",
        "ExpiresAt": "EXPIRES",
        "Status": "STATUS",
    },
    columns=("ID", "Name", "CreatedAt", "ExpiresAt", "Status"),
)
VIEW_WITH_USERS = VIEW._replace(columns=("ID", "Name", "User", "CreatedAt", "ExpiresAt", "Status"))


def client_rows(clients: Iterable[Mapping[str, Any]], now: float) -> list[Row]:
    """Return the rows of `client ls`, in the order of the answer, which is that of the names."""
    return [
        {
            "ID": client["ID"],
            "Name": client["Name"],
            "User": client.get("User", ""),
            "CreatedAt": f"{human_duration(now - _moment(client, 'CreatedAt'))} ago",
            "ExpiresAt": expiry_text(_moment(client, "ExpiresAt") - now),
            "Status": _status(client, now),
        }
        for client in clients
    ]


def _moment(client: Mapping[str, Any], member: str) -> float:
    return parse_instant(client[member]) or 0.0


def expiry_text(seconds_left: float) -> str:
    """Say when a credential expires, or has expired."""
    if seconds_left <= 0:
        return f"{human_duration(-seconds_left)} ago"
    return f"in {human_duration(seconds_left).lower()}"


def _status(client: Mapping[str, Any], now: float) -> str:
    if _moment(client, "ExpiresAt") <= now:
        return "Expired"
    return "Valid" if client["IsTrusted"] else "Root certificate replaced"

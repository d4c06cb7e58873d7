"""Turns what is wrong with networks into the rows of `network doctor` and `trace`. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from cli.output.views import Listing, Row

VIEW = Listing(
    headers={
        "Networks": "NETWORKS",
        "Nodes": "NODES",
        "Kind": "KIND",
        "Problem": "PROBLEM",
        "Remedy": "REMEDY",
        "_Advice": "PROBLEM AND REMEDY",
    },
    columns=("Networks", "Nodes", "_Advice"),
)


TRACE_VIEW = Listing(
    headers={
        "Task": "FROM",
        "Node": "NODE",
        "Hop": "HOP",
        "State": "STATE",
        "What": "WHAT",
        "Remedy": "REMEDY",
        "_Advice": "WHAT",
    },
    columns=("Task", "Node", "Hop", "State", "_Advice"),
)


def hop_rows(walks: Iterable[Mapping[str, Any]]) -> list[Row]:
    """Return a row for each hop of connections."""
    return [
        {
            "Task": walk["Task"],
            "Node": walk["Node"],
            "Hop": hop["Name"],
            "State": "ok" if hop["IsRight"] else "FAILED",
            "What": hop["What"],
            "Remedy": hop["Remedy"],
            "_Advice": f"{hop['What']} {hop['Remedy']}".strip(),
        }
        for walk in walks
        for hop in walk["Hops"]
    ]


def finding_rows(findings: Iterable[Mapping[str, Any]]) -> list[Row]:
    """Return a row for each finding, in the daemon's order."""
    return [
        {
            "Networks": ",".join(one["Networks"]),
            "Nodes": ",".join(one["Nodes"]),
            "Kind": one["Kind"],
            "Problem": one["Problem"],
            "Remedy": one["Remedy"],
            "_Advice": f"{one['Problem']} {one['Remedy']}",
        }
        for one in findings
    ]


def all_well(networks: Iterable[Mapping[str, Any]]) -> str:
    """Say which networks were tested without a finding."""
    lines = [
        f"{network['Name']}: {_nodes(network['Nodes'])}, no problems found\n"
        for network in networks
    ]
    return "".join(lines) or "There are no overlay networks.\n"


def _nodes(count: int) -> str:
    match count:
        case 0:
            return "no node has containers on it"
        case 1:
            return "1 node"
        case _:
            return f"{count} nodes that can reach each other"

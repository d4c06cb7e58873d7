"""The flag --node, by which a manager carries a command out on another node."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from cli.commands.common import node_names
from cli.errors import CommandError
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec

NODE = Flag("node", "string", "Node to act on, through a manager (default: the one that is asked)")
ALL_NODES = Flag("all-nodes", "", "List those of all nodes, through a manager", "A")


def with_node(spec: Spec) -> Spec:
    """Give a command the flag. All its requests then have the parameter."""

    def run(console: Console, flags: Flags, arguments: list[str]) -> None:
        if NODE.name in flags and flags.is_on(ALL_NODES.name):
            raise CommandError("specify either --node or --all-nodes")
        if NODE.name in flags or flags.is_on(ALL_NODES.name):
            node = flags.text(NODE.name) if NODE.name in flags else "*"
            console.engine.common_query = {**console.engine.common_query, NODE.name: node}
        spec.run(console, flags, arguments)

    return spec._replace(run=run, flags=(*spec.flags, NODE))


def listed(console: Console, path: str, query: Mapping[str, Any]) -> Any:
    """Return a list, and warn about the nodes that are missing from it."""
    found = console.engine.get(path, query)
    if missing := console.engine.unreachable_nodes:
        names = node_names(console)
        shown = ", ".join(names.get(node_id, node_id) for node_id in missing.split(","))
        console.warn(f"warning: these nodes did not respond: {shown}")
    return found

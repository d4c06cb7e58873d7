"""All nodes of the cluster, prepared for placing many tasks.

Which nodes satisfy the constraints and platforms of a spec changes only when a node does. So the
answer is kept for each kind of spec, and most services share one with others.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from proto.ids import NodeID
from proto.objects import Node, Platform, TaskSpec
from scheduler.filters import (
    constraints_of,
    is_only_kept,
    lasting_refusal,
    names_replicated_driver,
    needed_plugins,
)

KINDS_MAX = 1000
"""For how many kinds of specs the answer is kept."""

_Key = tuple[tuple[str, ...], tuple[Platform, ...], object, object]


class Suitable(msgspec.Struct, frozen=True):
    """The nodes that can take tasks of a spec as long as they have room.

    Attributes:
        nodes: these nodes, in the fleet's order.
        others: what each of the other nodes lacks.
        message: what is wrong with the spec's constraints; "" if nothing.
    """

    nodes: Mapping[NodeID, Node]
    others: Mapping[NodeID, str]
    message: str


class Fleet:
    """The nodes as they are in one view.

    Attributes:
        all: the nodes, in the given order.
        ids: their IDs.
    """

    def __init__(self, nodes: Iterable[Node]) -> None:
        """Take the nodes."""
        self.all = tuple(nodes)
        self.ids = tuple(node.id for node in self.all)
        self._keeping = tuple(node for node in self.all if node.kept_volumes)
        self._kinds: dict[_Key, Suitable] = {}

    def suitable(self, spec: TaskSpec) -> Suitable:
        """Return the nodes that pass the filters whose answer does not depend on other tasks."""
        plugins = needed_plugins(spec), names_replicated_driver(spec)
        placement, ownership = spec.placement, spec.ownership
        kept = tuple(node.id for node in self._keeping if is_only_kept(spec, node))
        permitted = ownership and (ownership.nodes, ownership.has_default_nodes, kept)
        key = (placement.constraints, placement.platforms, plugins, permitted)
        found = self._kinds.get(key)
        if found is None:
            if len(self._kinds) >= KINDS_MAX:
                self._kinds.clear()
            found = self._kinds[key] = self._filter(spec)
        return found

    def _filter(self, spec: TaskSpec) -> Suitable:
        constraints, message = constraints_of(spec)
        if message:
            return Suitable({}, {}, message)
        nodes, others = {}, {}
        for node in self.all:
            reason = lasting_refusal(node, spec, constraints)
            if reason is None:
                nodes[node.id] = node
            else:
                others[node.id] = reason
        return Suitable(nodes, others, "")

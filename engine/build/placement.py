"""Chooses the node that builds. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from proto.objects import Node, NodeState

BUILDER_LABEL = "swarm.builder"
NO_BUILDER = f"no node with the label {BUILDER_LABEL}=true is ready: building here"


def labelled_builder(nodes: Iterable[Node], own_id: str) -> tuple[Node | None, str]:
    """Return the node to which the label moves a manager's builds, or None; and a warning.

    The choice is the same for all connections of a build, and from one build to the next, so that
    the cache is used.
    """
    labelled = [node for node in nodes if node.spec.labels.get(BUILDER_LABEL) == "true"]
    if not labelled or any(node.id == own_id for node in labelled):
        return None, ""
    ready = [node for node in labelled if node.status.state is NodeState.READY]
    return (min(ready, key=lambda node: node.id), "") if ready else (None, NO_BUILDER)

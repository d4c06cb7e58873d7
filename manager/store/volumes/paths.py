"""Says on which node a service has or had its paths. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.transaction import Transaction
from proto.errors import InvalidError
from proto.levels import FEATURE_LEVEL
from proto.objects import LeftPath, Node, ServiceSpec
from proto.volumes.hostpaths import HOME_LABEL, list_tied_paths
from scheduler.constraints import parse_constraint

LEFT_PATHS_MAX = 1000
"""How many paths of removed services and mounts the cluster remembers."""


def list_home_nodes(view: View, spec: ServiceSpec) -> list[Node]:
    """Return the nodes that meet the leader's constraint of a spec."""
    try:
        constraint = parse_constraint(spec.labels.get(HOME_LABEL, ""))
    except InvalidError:
        return []  # There is none, or a user has edited the label.
    return [node for node in view.nodes if constraint.matches(node)]


def remember_paths(tx: Transaction, spec: ServiceSpec, successor: ServiceSpec | None) -> None:
    """Store the node of the paths that a service leaves, by its removal or by an update."""
    paths = list_tied_paths(spec) - (list_tied_paths(successor) if successor else set())
    if not paths or HOME_LABEL not in spec.labels or tx.feature_level < FEATURE_LEVEL:
        return
    cluster = tx.require_cluster()
    kept = (r for r in cluster.left_paths if r.service_name != spec.name or r.path not in paths)
    new = (LeftPath(spec.name, path, spec.labels[HOME_LABEL]) for path in sorted(paths))
    tx.update(replace(cluster, left_paths=(*kept, *new)[-LEFT_PATHS_MAX:]))

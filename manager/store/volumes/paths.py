"""Says on which node a service has or had its paths, and how to get lost ones back. Pure."""

from __future__ import annotations

import shlex

from msgspec.structs import replace

from gotext.timestamps import rfc3339
from manager.store.backup_sets import get_target
from manager.store.tables import View
from manager.store.transaction import Transaction
from proto.errors import InvalidError
from proto.levels import FEATURE_LEVEL
from proto.monitoring.checks import some_of
from proto.objects import BackupSet, LeftPath, Node, ServiceSpec, ownership_of
from proto.text import printable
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


def move_left_path(tx: Transaction, row: BackupSet, constraint: str) -> None:
    """Let the removed services that had the path of a set find it where it was restored."""
    cluster = tx.require_cluster()
    left = tuple(
        replace(r, constraint=constraint) if r.path == row.name and _names(r.constraint, row) else r
        for r in cluster.left_paths
    )
    if left != cluster.left_paths:
        tx.update(replace(cluster, left_paths=left))


def _names(constraint: str, row: BackupSet) -> bool:
    names = f"node.hostname=={row.node_name}", f"node.id=={row.node_id}"
    return constraint.lower() in {name.lower() for name in names}


def is_pinned_to(spec: ServiceSpec, row: BackupSet) -> bool:
    """Tell whether the leader's constraint names the node of a set, which may be gone."""
    return _names(spec.labels.get(HOME_LABEL, ""), row)


def list_lost_sets(view: View, spec: ServiceSpec) -> list[BackupSet]:
    """Return the last set of each path that a service had on a removed node, sorted by path."""
    paths, sets = list_tied_paths(spec), view.table(BackupSet)
    found = (
        row
        for key in sets.keys("node_id")
        if key not in view.nodes
        for row in sets.find("node_id", key)
        if row.name in paths and row.entries and is_pinned_to(spec, row)
    )
    last = {row.name: row for row in sorted(found, key=lambda r: (r.entries[-1].taken_at, r.id))}
    return [last[path] for path in sorted(last)]


def describe_lost_paths(view: View, spec: ServiceSpec) -> str:
    """Say what a service waits for whose paths were on a removed node; "" for any other."""
    paths = sorted(list_tied_paths(spec)) if HOME_LABEL in spec.labels else []
    if not paths or list_home_nodes(view, spec):
        return ""
    node = printable(spec.labels[HOME_LABEL].partition("==")[2], 100)
    shown = some_of([printable(path, 300) for path in paths])
    return (
        f"waiting for its data in {shown}, whose node {node} has been removed: "
        f"{_suggest_restore(view, spec)} copy the data to a node, and run `swarm service update "
        f"--constraint-add node.hostname==NODE {spec.name}`; to start empty, create the path "
        "there, and add `--accept leave-data`"
    )


def _suggest_restore(view: View, spec: ServiceSpec) -> str:
    """Name the command for one path; that for the next follows once this is back."""
    for row in list_lost_sets(view, spec) if get_target(view) is not None else ():
        whole = [entry for entry in row.entries if not entry.damage]
        if whole and row.collection == ownership_of(spec.task).collection:
            entry = max(whole, key=lambda entry: (not entry.flaw, entry.taken_at))
            command = f"swarm volume restore --id {entry.id[:12]} {shlex.quote(row.name)}"
            return f"restore its backup of {rfc3339(int(entry.taken_at))} with `{command}`, or"
    return "no backup is known, so"

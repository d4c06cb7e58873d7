"""Judges the local volumes of a cluster, for `swarm doctor`. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.store import View
from manager.store.volumes import rows
from manager.store.volumes.first_join import list_sources_on
from manager.store.volumes.missing import is_awaited
from manager.store.volumes.paths import describe_lost_paths
from manager.store.volumes.replicated.rows import list_local_names
from manager.store.volumes.resolve import ServiceVolumes
from manager.store.volumes.sharing import list_nodes, list_shared_data
from manager.store.volumes.usage import describe_anonymous_data, list_losses
from proto.monitoring.checks import Check, some_of
from proto.objects import LocalVolume, VolumeContent, ownership_of
from scheduler.filters import is_only_kept


def check_local_volumes(view: View, now: float | None = None) -> Iterator[Check]:
    """Name the volumes that are split, apart or missing, and the data outside of named ones."""
    yield from _check_kept_services(view)
    yield from _check_splits(view)
    waiting = set[str]()
    for service in sorted(view.services, key=lambda service: service.spec.name):
        volumes = ServiceVolumes(view, service)
        slots = volumes.slots if list_local_names(view, service.spec.task) else []
        if reason := next(filter(None, (volumes.locate(slot).wait for slot in slots)), ""):
            waiting.add(service.id)
            remedy = "See where its volumes are with swarm volume ls --all-nodes."
            yield Check("volumes", "warning", f"Service {service.spec.name} is {reason}.", remedy)
    for loss in () if now is None else list_losses(view, now):
        if not waiting.issuperset(service.id for service in loss.services):
            yield Check("volumes", "warning", f"{loss.summary}. {loss.affects}", loss.advice)
    missing = sorted(
        f"{row.name} on {node.name}"
        for row in view.table(LocalVolume).find("is_missing", True)
        if not (row.is_unconfirmed or row.vanished_at or is_awaited(view, row))
        if rows.list_volume_users(view, row) and (node := view.nodes.get(row.node_id)) is not None
    )
    if missing:
        what = f"These volumes of services are gone from their nodes: {some_of(missing)}."
        remedy = "Their next tasks start with empty ones, unless you restore them first."
        yield Check("volumes", "advice", what, remedy)
    if anonymous := sorted(set(describe_anonymous_data(view))):
        what = f"This data is not backed up, and is lost with its container: {some_of(anonymous)}."
        remedy = "If it matters, copy it into a named volume, and mount that at exactly this path."
        yield Check("volumes", "warning", what, remedy)


def check_paths(view: View) -> Iterator[Check]:
    """Name the services whose paths were on a node that has been removed."""
    for service in sorted(view.services, key=lambda service: service.spec.name):
        if reason := describe_lost_paths(view, service.spec):
            remedy = "See the backups of its paths with swarm volume backups."
            yield Check("volumes", "warning", f"Service {service.spec.name} is {reason}.", remedy)


def _check_splits(view: View) -> Iterator[Check]:
    users: dict[tuple[str, str], dict[str, list[str]]] = {}
    for service in sorted(view.services, key=lambda service: service.spec.name):
        names = list_shared_data(view, service)
        for node in filter(None, map(view.nodes.get, list_nodes(view, service) if names else ())):
            for name in names:
                if rows.get_volume(view, node.id, name).content is not VolumeContent.REMOTE:
                    key = name, ownership_of(service.spec.task).collection
                    users.setdefault(key, {}).setdefault(node.name, []).append(service.spec.name)
    for (name, _), nodes in sorted(users.items()):
        if len(nodes) > 1:
            places = [f"{node} ({some_of(nodes[node])})" for node in sorted(nodes)]
            is_shared = len({user for names in nodes.values() for user in names}) > 1
            yield Check(
                "volumes",
                "warning" if is_shared else "advice",
                f"Volume {name} is split, and each node has its own files: {some_of(places)}.",
                "If the tasks should share them, copy the files to one node, and constrain the "
                "services to it; the other volumes are kept.",
            )


def _check_kept_services(view: View) -> Iterator[Check]:
    """Name the users' services that are on a manager only because their data is."""
    for node in sorted((n for n in view.nodes if n.kept_volumes), key=lambda node: node.name):
        names = sorted(
            service.spec.name
            for service in view.services
            if is_only_kept(service.spec.task, node) and list_sources_on(view, service, node)
        )
        if names:
            yield Check(
                "security",
                "advice",
                f"These users' services stay on the manager with their volumes: {some_of(names)}.",
                "Managers hold the cluster's keys. Move each service with swarm volume migrate "
                "VOLUME WORKER, or allow this with swarm access update --schedule-on-managers.",
                (node.name,),
            )

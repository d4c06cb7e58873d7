"""Finds what may end the problem of a service. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from manager.access.places import collection_of_service
from manager.orchestrator.waits.dependencies import list_migrations
from manager.store import View
from manager.store.tasks.completion import find_final_failure
from manager.store.volumes import missing, rows
from manager.store.volumes.replicated.rows import find_volume
from manager.store.volumes.trash import list_trashed
from proto.ids import NodeID
from proto.objects import Service, UpdateCause, UpdateState, VolumeContent
from proto.services.applicationwire import WireRemedy
from proto.services.causes import read_update_cause
from proto.services.states import Cause

_VOLUMES_MAX = 3


def find_failed_migration(view: View, service: Service) -> Service | None:
    """Return the service whose failed run has paused the update of another."""
    if read_update_cause(service.update_status) is not UpdateCause.SERVICE_FAILED:
        return None
    return next((s for s in list_migrations(view, service) if find_final_failure(view, s)), None)


def find_awaited_volumes(
    view: View, service: Service, name_node: Callable[[NodeID], str]
) -> tuple[str, list[WireRemedy]]:
    """Say which missing volumes a service's tasks wait for, and list what brings them back."""
    bound = {row.id: row for row, _ in rows.list_bindings(view, service)}
    gone = [row for _, row in sorted(bound.items()) if missing.is_awaited(view, row)]
    names, remedies = [row.name for row in gone], []
    for row in gone[:_VOLUMES_MAX]:
        remedies += [
            WireRemedy(
                kind=way.kind,
                name=row.name,
                node_id=row.node_id,
                id=way.source_id,
                source=way.source,
                command=way.command,
            )
            for way in missing.list_remedies(view, row, name_node)
        ]
        command = missing.format_fresh_start(view, row, name_node)
        remedies.append(
            WireRemedy(kind="start-empty", name=row.name, node_id=row.node_id, command=command)
        )
    if not gone:
        names = [s for s in rows.list_sources(view, service.spec.task) if find_volume(view, s)]
        remedies = [WireRemedy(kind="inspect-volume", name=name) for name in names[:_VOLUMES_MAX]]
    return (f"its tasks wait for the missing volume {', '.join(names)}" if names else ""), remedies


def find_trashed_volume(view: View, service: Service) -> tuple[str, list[WireRemedy]]:
    """Say which volume a stopped service would lack at its start, while the trash has it."""
    collection = collection_of_service(service)
    for name in rows.list_sources(view, service.spec.task):
        found = next((r for r in list_trashed(view, name) if r.collection == collection), None)
        own = (row for row in rows.list_named(view, name) if row.collection == collection)
        is_gone = all(row.content is VolumeContent.MISSING for row in own)
        if found is not None and is_gone and find_volume(view, name) is None:
            remedy = WireRemedy(
                kind="restore-trash",
                name=name,
                node_id=found.node_id,
                id=found.entry_id,
                source="the trash",
                command=f"swarm volume trash restore {found.entry_id}",
            )
            return f"its volume {name} was removed, so it would start with an empty one", [remedy]
    return "", []


def list_remedies(service: Service, cause: Cause, migration: str) -> Iterator[WireRemedy]:
    """Yield the changes of services that fit a cause, the safest first.

    `migration` names the failed service that its update awaits, if the caller may see it.
    """
    update = service.update_status
    state = None if update is None else update.state
    if cause == "run-failed":
        yield WireRemedy(kind="run-again", name=service.spec.name)
        return
    if migration:
        yield WireRemedy(kind="run-again", name=migration)
    is_of_version = cause in {"task-failed", "requests-failed", "route-unserved", "alert"}
    is_new = state is not None and not state.is_rollback and service.previous_spec is not None
    if is_new and (state is UpdateState.PAUSED or is_of_version):
        yield WireRemedy(kind="roll-back")
    if state is not None and state.is_paused:
        # Whatever else is wrong, this would start the new version without its migration.
        skips = read_update_cause(update) is UpdateCause.SERVICE_FAILED
        yield WireRemedy(kind="skip-migration" if skips else "resume", name=migration)
    elif state is not None and state.is_active:
        yield WireRemedy(kind="pause")

"""Finds variables that are generated although the stack has data from before. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.control.consequences.change import Change
from manager.store.volumes import rows
from manager.store.volumes.replicated.rows import list_mounted
from proto.monitoring.checks import some_of
from proto.objects import VolumeContent
from proto.services.consequences import Consequence, Grade, Harm
from proto.volumes.hostpaths import PathState, list_tied_paths


def find_late_variables(change: Change) -> Iterator[Consequence]:
    """Yield the harm of new passwords and keys, with which that data may be unreadable."""
    deployment = change.deployment
    if deployment and deployment.generated and (places := sorted(set(_list_data(change)))):
        yield Consequence(
            Harm.CHANGE_PASSWORD,
            Grade.PROHIBITION,
            f"{some_of(deployment.generated)} would be generated, but {some_of(places)} already "
            "has data, which may need an earlier value: store that with `swarm stack env set "
            f"--secret {deployment.stack} NAME`",
        )


def _list_data(change: Change) -> Iterator[str]:
    assert change.deployment is not None
    yield from change.deployment.uploads
    reports = (change.deployment.paths or {}).values()
    filled = {p for found in reports for p, row in found.items() if row.state is PathState.DATA}
    for service in change.list_remaining():
        yield from filled & list_tied_paths(service.spec)
        yield from (row.name for row in list_mounted(change.before, service.spec.task))
        for row, binding in rows.list_bindings(change.after, service):
            # Only the volumes of a new service have just been looked at.
            is_empty = (
                row.content is VolumeContent.EMPTY and service.id not in change.before.services
            )
            is_gone = row.content is VolumeContent.MISSING and not row.is_awaited
            if binding.slots and not (is_empty or is_gone):
                yield row.name

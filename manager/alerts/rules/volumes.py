"""The rules about local volumes that have vanished or were left. They are loaded when needed."""

from __future__ import annotations

from collections.abc import Iterator

from manager.alerts.conditions import HOLD_SECONDS, Condition
from manager.alerts.situation import Situation
from manager.store.volumes.unwritten import list_left
from manager.store.volumes.usage import list_losses
from proto.objects import WaitKind
from proto.objects.alerts import CRITICAL, WARNING


def find_vanished_volumes(situation: Situation) -> Iterator[Condition]:
    """Yield the volumes that nobody has removed; a task that waits has an alert of its own."""
    view = situation.view
    for loss in list_losses(view, situation.now):
        tasks = (task for user in loss.services for task in view.tasks.find("service_id", user.id))
        if not any(task.status.wait is WaitKind.VOLUME_MISSING for task in tasks):
            yield Condition(
                rule="volume-missing",
                identity=loss.volume.id,
                subject=f"volume/{loss.volume.name}",
                collection=loss.volume.collection,
                severity=CRITICAL,
                summary=loss.summary,
                affects=loss.affects,
                advice=loss.advice,
                hold_seconds=HOLD_SECONDS,
            )


def find_left_writes(situation: Situation) -> Iterator[Condition]:
    """Yield the volumes that a task has first written to just as its successor got a new one."""
    view = situation.view
    left = {
        row.id: (row, mount, service)
        for service in sorted(view.services, key=lambda service: service.spec.name)
        for row, mount in list_left(view, service)
    }
    for row, mount, service in left.values():
        node = view.nodes.get(row.node_id)
        yield Condition(
            rule="volume-left-behind",
            identity=row.id,
            subject=f"volume/{row.name}",
            collection=row.collection,
            severity=WARNING,
            summary=f"Volume {row.name} on node {node.name if node else ''} was left behind",
            affects=f"Service {service.spec.name} lacks what a task wrote to {mount.target}.",
            advice="Copy what you need out of the volume, then remove it on that node.",
            hold_seconds=HOLD_SECONDS,
        )

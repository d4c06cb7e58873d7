"""The rule about local volumes that have vanished. It is loaded once one has."""

from __future__ import annotations

from collections.abc import Iterator

from manager.alerts.conditions import HOLD_SECONDS, Condition
from manager.alerts.situation import Situation
from manager.store.volumes.usage import list_losses
from proto.objects import WaitKind
from proto.objects.alerts import CRITICAL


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

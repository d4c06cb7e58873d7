"""Decides which snapshot has the data for a rollback to a revision. Pure.

It is the one from just before the change that the rollback undoes. A restart is no such change.
"""

from __future__ import annotations

from manager.control.deployments.drift import (
    FOUND,
    has_same_tasks,
    history_of,
    is_rolled_back,
    was_changed,
)
from manager.store import View
from manager.store.stacks.state import decode_state
from proto.objects import ReplicatedVolume, Service, VolumeSnapshot
from proto.objects.replication import TAKEN
from proto.volumes.replication.snapshots import REPLACED, UPDATE, get_kind, get_time


def find_serving_revision(view: View, stack: str) -> int:
    """Return the revision that a stack runs; 0 if it was changed outside a deployment since.

    After an update that has rolled itself back, that is the last one which has not failed.
    """
    revisions = history_of(view, stack)
    if not revisions or was_changed(view, stack, decode_state(revisions[0].data)):
        return 0
    if any(map(is_rolled_back, view.services.find("stack", stack))):
        return next((row.number for row in revisions if not row.has_failed), revisions[0].number)
    return revisions[0].number


def find_ended_revision(view: View, stack: str, service: Service, former: Service | None) -> int:
    """Return the revision that a change of one service ends; 0 if it ends none."""
    if former is not None and (
        has_same_tasks(former.spec, service.spec) or is_rolled_back(service)
    ):
        return 0
    return find_serving_revision(view, stack)


def find_rollback_point(
    view: View, row: ReplicatedVolume, stack: str, revision: int
) -> VolumeSnapshot | None:
    """Return the snapshot with which a revision has ended; None if a volume does not have it."""
    revisions = {found.number: found for found in history_of(view, stack)}
    following = revisions.get(revision + 1)
    deployment = following if following and following.description != FOUND else None
    # An earlier mark is that of a removed stack, or one that level 13 has given to a restart.
    earliest = int((deployment or revisions[revision]).created_at)
    taken = [s for s in reversed(row.snapshots) if s.state == TAKEN and get_time(s.id) >= earliest]
    found = [s for s in taken if (s.stack, s.revision) == (stack, revision)]
    # After a failed deployment the revision may have served on, until the next one.
    if deployment is not None and not (deployment.has_failed and revision + 2 in revisions):
        found += (
            s for s in taken if get_time(s.id) == earliest and get_kind(s.id) in {UPDATE, REPLACED}
        )
    return next(iter(found), None)

"""Describes the deployments and the backups of an application. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from manager.alerts.messages import format_time
from manager.backups.binds import has_included_binds
from manager.backups.coverage import is_wanted_mount
from manager.backups.problems import find_set_problems
from manager.backups.retention import find_last_good
from manager.backups.samedisk import describe_same_disk
from manager.backups.sets import find_schedule
from manager.control.stacks.outcomes import decide_outcome, find_live, find_rollout
from manager.store import View
from manager.store.backup_sets import get_target
from manager.store.git_sources import get_source, list_all_deployments
from proto.deployments.outcomes import DeploymentOutcome, RolloutCause
from proto.objects import BackupSet, GitDeployment, Service
from proto.services.applicationwire import WireApplicationBackup
from proto.services.states import DeliveryFacts

_FAILURES = {
    RolloutCause.TASK_FAILED: "has crashed",
    RolloutCause.MIGRATION_FAILED: "has failed",
    RolloutCause.REQUESTS_FAILED: "has failed its requests",
    RolloutCause.STUCK: "did not start",
}


class Delivery(NamedTuple):
    """A stack's deployments, with the commit and the revision that are live."""

    facts: DeliveryFacts = DeliveryFacts()
    commit: str = ""
    revision: int = 0


def describe_delivery(view: View, stack: str) -> Delivery:
    """Return what is live of a stack, and what its last deployment is doing."""
    source, live = get_source(view, stack), find_live(view, stack)
    rows = iter(list_all_deployments(view, stack))
    last, before = next(rows, None), next(rows, None)
    # An automatic rollback is a part of the deployment that has failed.
    if last and before and before.rollout and before.rollout.returned_to == last.revision > 0:
        last = before
    outcome = None if last is None else decide_outcome(view, last)
    is_due = source is not None and source.pending and not (source.error or source.is_stopped)
    activities = (
        ("Removing", source is not None and source.ending_since),
        ("Building", outcome is DeploymentOutcome.BUILDING),
        ("Fetching", is_due),
    )
    facts = DeliveryFacts(
        activity=next((word for word, holds in activities if holds), ""),
        failure=_describe_failure(view, last)
        if last and outcome is DeploymentOutcome.FAILED
        else "",
        fetch_error="" if source is None else source.error,
    )
    return Delivery(facts, live.commit, live.revision)


def _describe_failure(view: View, row: GitDeployment) -> str:
    rollout = find_rollout(view, row)
    if rollout is None or not rollout.failures:
        return row.error.strip().rpartition("\n")[2] or "its rollout has failed"
    return ", ".join(f"{found.service} {_FAILURES[found.cause]}" for found in rollout.failures)


def describe_backup(
    view: View, services: Sequence[Service], sets: Sequence[BackupSet], now: float
) -> WireApplicationBackup | None:
    """Describe the backups of the services' volumes by the worst of their `sets`."""
    mounts = (mount for service in services for mount in service.spec.task.container.mounts)
    if not (sets or any(map(is_wanted_mount, mounts)) or any(map(has_included_binds, services))):
        return None
    if get_target(view) is None:
        return WireApplicationBackup(label="Not set up", tone="warn")
    scheduled = [row for row in sets if find_schedule(view, row) is not None]
    lasts = [find_last_good(row.entries) for row in scheduled or sets]
    taken_at = format_time(min((entry.taken_at if entry else 0.0 for entry in lasts), default=0.0))
    if any(any(find_set_problems(view, row, now)) for row in sets):
        return WireApplicationBackup(label="Failing", tone="bad", taken_at=taken_at)
    if sets and not scheduled:
        return WireApplicationBackup(label="Not scheduled", tone="plain", taken_at=taken_at)
    if not taken_at:
        return WireApplicationBackup(label="None yet", tone="warn")
    same_disk = WireApplicationBackup(label="On the same disk", tone="warn", taken_at=taken_at)
    good = WireApplicationBackup(label="Backed up", tone="good", taken_at=taken_at)
    return same_disk if describe_same_disk(view) else good

"""Decides when a service that is awaited counts as failed. Pure.

Managers never give up a service whose restart policy has no end, so whoever waits for it has to.
A few failures are usual: many programs end until the database that they need is there.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any

from cli.output.convergence import ServiceSnapshot, may_complete
from proto.deployments.outcomes import FAILURES_MAX

_FAILED = frozenset({"failed", "rejected"})
_WANTED = frozenset({"ready", "running", "complete"})
_SPARE_SECONDS = 5.0
_EXITS = (
    "its tasks exit with 0 and are restarted: for a one-off task, set the restart condition to "
    "on-failure"
)
_FORGOTTEN = (
    "its tasks keep ending, and the history is too short to tell why: raise it with "
    "`swarm update --task-history-limit 5`"
)
_ROLLED_BACK = frozenset({"rollback_started", "rollback_paused", "rollback_completed"})


class Failures:
    """Counts the tasks of one service that fail while somebody waits for it."""

    def __init__(self) -> None:
        """Begin before the first look, which tells the failures of earlier times."""
        self._earlier: frozenset[str] | None = None
        self._seen: dict[tuple[int, str], set[str]] = {}
        self._last: ServiceSnapshot | None = None
        self._failed_at: dict[str, float] = {}

    def observe(self, view: ServiceSnapshot, now: float = 0.0) -> str:
        """Return why the service counts as failed; "" if it does not.

        That is so when one slot has had `FAILURES_MAX` tasks that failed, or as many as the restart
        policy allows, since the first look.
        """
        if view.service.get("RunSkipped"):
            return "" if self._earlier is None else "a rollback has cancelled its run"
        ends = _FAILED if may_complete(view.service) else _FAILED | {"complete"}
        failed = [task for task in view.tasks if task["Status"].get("State") in ends]
        if self._earlier is None:
            self._earlier = frozenset(task["ID"] for task in failed)
        ages = {task["ID"]: now - self._failed_at.setdefault(task["ID"], now) for task in failed}
        if reason := _given_up(view, failed, ages):
            return reason
        limit = _limit(view)
        forgotten = _list_forgotten(self._last or view, view)
        self._last = view
        for task in forgotten:
            self._seen.setdefault(_slot(task), set()).add(task["ID"])
        for task in failed:
            if task["ID"] in self._earlier:
                continue
            seen = self._seen.setdefault(_slot(task), set())
            seen.add(task["ID"])
            if len(seen) >= limit:
                return _reason(task)
        is_failing = any(len(self._seen[_slot(task)]) >= FAILURES_MAX for task in forgotten)
        return _FORGOTTEN if is_failing else ""


def _list_forgotten(last: ServiceSnapshot, view: ServiceSnapshot) -> list[Mapping[str, Any]]:
    """Return the tasks that were replaced and deleted at once, as with a history of one task."""
    if last.service["Spec"] != view.service["Spec"]:
        return []
    ids, slots = {task["ID"] for task in view.tasks}, set(map(_slot, view.tasks))
    wanted = (task for task in last.tasks if task.get("DesiredState") in _WANTED)
    unfinished = (task for task in wanted if task["Status"].get("State") != "complete")
    return [task for task in unfinished if task["ID"] not in ids and _slot(task) in slots]


def _slot(task: Mapping[str, Any]) -> tuple[int, str]:
    number = task.get("Slot", 0)
    return number, "" if number else task.get("NodeID", "")


def _reason(task: Mapping[str, Any]) -> str:
    if task["Status"]["State"] == "complete":
        return _EXITS
    return str(task["Status"].get("Err") or task["Status"]["State"])


def _given_up(
    view: ServiceSnapshot, failed: list[Mapping[str, Any]], ages: Mapping[str, float]
) -> str:
    """Return why a slot has used up its restarts, even before the first look; "" if none has."""
    policy = view.service["Spec"].get("TaskTemplate", {}).get("RestartPolicy") or {}
    restarts = 0 if policy.get("Condition") == "none" else policy.get("MaxAttempts") or None
    # A job has its own rule, and a slot with a window is restarted when that has passed.
    if restarts is None or (restarts and policy.get("Window")) or "JobStatus" in view.service:
        return ""
    failed_ids = {task["ID"] for task in failed}
    alive = {
        _slot(task)
        for task in view.tasks
        if task.get("DesiredState") != "shutdown"
        or (task["ID"] not in failed_ids and task["Status"].get("State") == "complete")
    }
    replicas = (view.service["Spec"].get("Mode", {}).get("Replicated") or {}).get("Replicas")
    if replicas is not None and len(alive) >= replicas:
        return ""
    counts = Counter(map(_slot, failed))
    vacant = [task for task in failed if _slot(task) not in alive]
    for task in vacant:
        if counts[_slot(task)] > restarts:
            return _reason(task)
    # The history may be too short for that count. Then only time shows that no task follows.
    vacant = [
        task for task in vacant if task.get("Slot") or task.get("NodeID") in view.active_nodes
    ]
    if vacant and min(ages[task["ID"]] for task in vacant) > _compute_longest_delay(policy):
        return _reason(vacant[0])
    return ""


def _compute_longest_delay(policy: Mapping[str, Any]) -> float:
    from proto.services.restarts import DELAY_SECONDS_MAX, JITTER  # noqa: PLC0415 -- slow to load

    seconds = max(float(policy.get("Delay") or 0) / 1e9, DELAY_SECONDS_MAX)
    return seconds * (1 + JITTER) + _SPARE_SECONDS


def update_began(service: Mapping[str, Any] | None) -> str:
    """Return when the last update or rollback of a service began, as the API writes it; or ""."""
    status = (service or {}).get("UpdateStatus") or {}
    return str(status.get("StartedAt", ""))


def rollback_reason(service: Mapping[str, Any], earlier: str) -> str:
    """Return why a service has gone back to its former version; "" if it has not.

    Then all its tasks may run, but not as they were asked for.

    Args:
        service: the service as the API shows it.
        earlier: what `update_began` returned before the service was changed. A rollback that had
            begun by then is of no concern.
    """
    status = service.get("UpdateStatus") or {}
    if status.get("State") not in _ROLLED_BACK or update_began(service) == earlier:
        return ""
    return str(status.get("Message", ""))


def _limit(view: ServiceSnapshot) -> int:
    policy = view.service["Spec"].get("TaskTemplate", {}).get("RestartPolicy") or {}
    if policy.get("Condition") == "none":
        return 1
    attempts = policy.get("MaxAttempts") or 0
    return min(FAILURES_MAX, attempts + 1) if attempts else FAILURES_MAX

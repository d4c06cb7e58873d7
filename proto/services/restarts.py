"""Decides whether an ended task is followed by another, and after which delay.

The delay doubles with each failure of a slot in a row, up to `DELAY_SECONDS_MAX` or the policy's
own delay, whichever is longer, and varies by a tenth. So a service that keeps crashing does not
overload its node. After a task that ran for `STABLE_SECONDS` the count begins anew. If a policy
limits the number of restarts within a window, the delay does not grow, as in Docker Swarm: with
longer delays there would never be enough restarts within the window to reach the limit.

Docker Swarm keeps the counts in the leader's memory. Here each task holds those of the tasks before
it (`Attempts`), so they survive a change of the leader and the deletion of old tasks. Source of the
conditions: swarmkit manager/orchestrator/restart.
"""

from __future__ import annotations

import zlib

import msgspec

from proto.objects import NANOSECONDS, Attempts, FailureCause, RestartCondition, RestartPolicy, Task
from proto.states import TaskState
from proto.system.backoff import compute_pause

DELAY_SECONDS_MAX = 60.0
STABLE_SECONDS = 60.0
JITTER = 0.1
RESTARTS_KEPT_MAX = 100
"""How many times of restarts a task holds. If a policy allows more restarts than this within its
window, the window is shortened in proportion."""

_BY_ITSELF = frozenset({TaskState.COMPLETE, TaskState.FAILED, TaskState.REJECTED})


def is_ended_by_itself(task: Task) -> bool:
    """Tell whether a task ended without having been stopped.

    Only such an end leads to a restart delay and counts as an attempt. A task that was stopped
    because of its node, or whose node was removed, did not fail.
    """
    return task.status.state in _BY_ITSELF


def has_crashed_again(task: Task) -> bool:
    """Tell whether a task has ended by itself, not with its node, and its predecessor failed."""
    has_crashed = is_ended_by_itself(task) and task.status.failure is not FailureCause.UNMONITORED
    return has_crashed and task.attempts is not None and task.attempts.failures > 0


def is_replaced(newest: Task, policy: RestartPolicy) -> bool:
    """Tell whether a slot's newest task, which is not to run any more, is followed by another.

    Args:
        newest: the task.
        policy: the restart policy of the spec version that it was created from.
    """
    if not is_ended_by_itself(newest):
        return is_moved(policy)
    match policy.condition:
        case RestartCondition.NONE:
            return False
        case RestartCondition.ON_FAILURE if newest.status.state is TaskState.COMPLETE:
            return False
        case _:
            return not _is_exhausted(newest, policy)


def policy_of_job(policy: RestartPolicy) -> RestartPolicy:
    """Return the restart policy of a job's tasks, of which none follows one that has completed."""
    if policy.condition is RestartCondition.ANY:
        return msgspec.structs.replace(policy, condition=RestartCondition.ON_FAILURE)
    return policy


def is_moved(policy: RestartPolicy) -> bool:
    """Tell whether a task that was stopped because of its node is followed by another.

    With the restart condition `none` it is not. Source: swarmkit applies the restart policy to
    tasks of a node that is down or drained.
    """
    return policy.condition is not RestartCondition.NONE


def _is_exhausted(newest: Task, policy: RestartPolicy) -> bool:
    """Tell whether the slot has had `max_attempts` restarts (within the window, if any)."""
    attempts = newest.attempts or Attempts()
    if policy.max_attempts == 0 or attempts.restarts < policy.max_attempts:
        return False
    if not policy.window_ns:
        return True
    kept = min(policy.max_attempts, RESTARTS_KEPT_MAX)
    share = policy.window_ns / NANOSECONDS * kept / policy.max_attempts
    times = attempts.restarted_at[-kept:]
    return len(times) == kept and times[0] >= newest.status.timestamp - share


def attempts_after(task: Task, policy: RestartPolicy, *, number: int, now: float) -> Attempts:
    """Return the counts for the successor of a task that was created from the same spec version.

    Args:
        task: the slot's newest task, which is not to run any more.
        policy: the restart policy of its spec version.
        number: the successor's number among the tasks of the slot.
        now: seconds since the epoch.
    """
    before = task.attempts or Attempts()
    failures = 0
    if _is_quick_failure(task):
        failures = before.failures + 1
    elif not task.status.running_at and not is_ended_by_itself(task):
        # It was stopped because of its node before it ran, so it neither failed nor succeeded.
        failures = before.failures
    is_limited = policy.max_attempts and policy.window_ns
    kept = min(policy.max_attempts, RESTARTS_KEPT_MAX)
    return Attempts(
        number=number,
        restarts=before.restarts + 1,
        failures=failures,
        restarted_at=(*before.restarted_at, now)[-kept:] if is_limited else (),
    )


def restart_delay_seconds(newest: Task, policy: RestartPolicy) -> float:
    """Return how long after the end of the newest task its successor may start.

    The jitter follows from the task's ID, so that each pass, and `service ls`, has the same time.
    """
    base = policy.delay_ns / NANOSECONDS
    if base <= 0:
        return 0.0
    failures = newest.attempts.failures if newest.attempts else 0
    is_limited = policy.max_attempts and policy.window_ns
    if not failures or not _is_quick_failure(newest) or is_limited:
        return base
    delay = compute_pause(failures, base, max(DELAY_SECONDS_MAX, base))
    chance = zlib.crc32(newest.id.encode()) / 2**32
    return delay * (1 + JITTER * (2 * chance - 1))


def _is_quick_failure(task: Task) -> bool:
    status = task.status
    if status.state not in (TaskState.FAILED, TaskState.REJECTED):
        return False
    return not status.running_at or status.timestamp - status.running_at < STABLE_SECONDS

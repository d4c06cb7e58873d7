"""Decides whether failed health checks may end a routed task. Pure.

In a rush, checks wait in the same queue as clients, and would end all replicas together. So a task
that still answers its requests is *spared* until another one has been healthy for a while. Its node
reports the first failed check, and ends it at the last one unless its row says that it is spared.
"""

from __future__ import annotations

from itertools import chain

from manager.orchestrator.draft import Draft
from manager.orchestrator.rollout import UNHEARD_SECONDS
from proto.objects import Task, WaitKind
from proto.services.restarts import STABLE_SECONDS
from proto.services.waits import Blocks, make_wait
from proto.states import TaskState

_CHECK_SECONDS = 1.0


def spare_last_tasks(draft: Draft) -> None:
    """Mark the tasks that are spared now, and no others."""
    tasks = [t for t in draft.tasks() if t.is_spared or t.status.is_failing_checks]
    if not tasks:
        return
    has_stand_in, clients = _has_stand_in(draft), draft.context.clients
    # A new leader has yet to hear from the proxies.
    is_known = clients is not None and draft.now - draft.times.known_since > UNHEARD_SECONDS
    for task in tasks:
        is_failing = task.status.is_failing_checks and _is_serving(task)
        answers = clients is not None and task.id in clients.answering
        is_useful = answers or (task.is_spared and not is_known)
        is_spared = is_failing and is_useful and not has_stand_in
        draft.set_spared(task, is_spared=is_spared)
        if is_spared:
            draft.wait(make_wait(WaitKind.STAND_IN, Blocks.STOP), task)
        if is_failing:
            draft.wake(draft.now + _CHECK_SECONDS)


def _is_serving(task: Task) -> bool:
    return task.status.state is task.desired_state is TaskState.RUNNING


def _has_stand_in(draft: Draft) -> bool:
    """A row changes when checks begin or cease to fail, so one lucky check does not count."""
    return any(
        _is_serving(task)
        and not task.status.is_failing_checks
        and draft.nodes.is_heard(task.node_id)
        and draft.now - draft.changed_at(task) >= STABLE_SECONDS
        for task in chain(draft.closed.quiet.values(), draft.closed.stale.values(), draft.tasks())
    )

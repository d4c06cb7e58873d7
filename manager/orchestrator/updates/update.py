"""The updater: chooses the tasks of an older spec that are replaced now, a few at a time. Pure.

Like all parts of a pass, it decides from the present tasks and not from a record of earlier steps.

* A slot is *dirty* if its task must be replaced because the service's spec has changed
  (`scheduler.replacement` has the rules). A global service's slot on a node that accepts no tasks
  now is left alone until the node does, since the next task could not be placed.
* A slot is *in flight* if its task has the present spec and is not RUNNING yet, has been RUNNING
  for less than the update's delay, or will be created after a restart delay.
* The dirty slots and those in flight share the update's `parallelism`: a dirty slot gets its new
  task when fewer than that are in flight.

The first batch, of `parallelism` slots, is observed. The second batch begins when the tasks of the
first have run for the `monitor` time; with start-first, the old tasks of the first batch run until
then. So if a new version crashes a second after its start, one batch is lost and not the whole
service. Docker Swarm goes on as soon as the new tasks run. A service may have steps instead
(`canary.py`). Source of defaults and rules: swarmkit manager/orchestrator/updates/update.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, filterfalse
from math import inf
from operator import itemgetter

from msgspec.structs import replace

from manager.orchestrator.draft import Draft
from manager.orchestrator.replacing import phases
from manager.orchestrator.replacing.handover import advance_pair
from manager.orchestrator.replacing.procedure import (
    advance,
    replace_task,
)
from manager.orchestrator.replacing.serving import (
    choose_first_version,
    find_incumbent,
    has_replicated_data,
    is_spare,
    needs_tentative_successor,
)
from manager.orchestrator.replacing.table import Method, Phase
from manager.orchestrator.rollout import (
    DOUBT_SECONDS,
    compute_monitored_until,
    compute_proven_at,
    config_of,
    get_monitor_seconds,
    is_active,
    is_dirty,
    is_first_batch_observed,
    is_in_doubt,
    is_of_this_update,
    is_paused,
    is_rollback,
    is_start_first,
    present_step,
)
from manager.orchestrator.updates.canary import room_in_step
from manager.orchestrator.updates.holdups import draining_slots, explain_holdup, stuck_tasks
from manager.orchestrator.updates.status import (
    get_status,
    put_report,
    put_status,
    read_report,
    set_state,
)
from manager.orchestrator.updates.verdict import list_failures, stop_if_failed
from manager.orchestrator.waits.dependencies import is_paused_by_gate
from manager.store.database_changes import await_change
from manager.store.tasks.slots import Slot, is_wanted, slot_of
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    NANOSECONDS,
    PasswordChange,
    ReplicatedMode,
    Task,
    UpdateCause,
    UpdateState,
    WaitKind,
)
from proto.services.choices import UPDATE_TIMEOUT, is_stopped
from proto.services.waits import Awaited, Blocks, Wait, make_wait
from proto.states import TaskState


def update(draft: Draft) -> None:
    """Make the changes that a rolling update needs now."""
    assert draft.service is not None
    slots = {
        slot: [task for task in tasks if is_wanted(task)] for slot, tasks in draft.slots().items()
    }
    newest = {
        slot: advance_pair(draft, tasks) if len(tasks) > 1 else tasks[0]
        for slot, tasks in slots.items()
        if tasks
    }
    gate = draft.waits.gate
    if gate and not gate.failure and is_paused_by_gate(draft.service):
        set_state(draft, UpdateState.UPDATING, UpdateCause.IN_PROGRESS)  # Another run has begun.
    if is_paused(draft.service):
        _note_stop(draft)
        return
    dirty = {slot: task for slot, task in newest.items() if is_dirty(draft, task)}
    dirty |= draft.closed.stale
    if draft.rules.is_bound_to_nodes:
        replaceable = draft.rules.is_replaceable
        dirty = {slot: task for slot, task in dirty.items() if replaceable(slot, draft.nodes)}
    if not is_active(draft.service):
        if not dirty:
            return
        set_state(draft, UpdateState.UPDATING, UpdateCause.IN_PROGRESS)
    if draft.closed.deferred:
        return  # The next pass has all slots, now that there is an update.
    if draft.rules.is_bound_to_nodes:
        newest |= draft.closed.stale  # Only here are some of them not dirty.
    fresh = draft.closed.quiet | {slot: task for slot, task in newest.items() if slot not in dirty}
    is_held = bool(dirty or gate) and _is_held(draft, fresh.values())
    holdup = "" if is_held else _proceed(draft, fresh, dirty)
    if is_active(draft.service) and not draft.has_new_verdict:
        put_report(draft, replace(read_report(draft), holdup=holdup))


def _is_held(draft: Draft, newest: Iterable[Task]) -> bool:
    """Tell whether the update has to wait for another service before it replaces the first task.

    After the time that a task of an update may take, the update is paused instead. A user who then
    resumes it wants it to go on without the other service.
    """
    assert draft.service is not None
    status, report = get_status(draft), read_report(draft)
    wait, gate = draft.waits.update, draft.waits.gate
    is_resumed = report.cause is UpdateCause.RESUMED and report.monitored_until is None
    # A new replica, or the successor of a lost task, does not end a wait.
    if (
        wait is None
        or status.state is not UpdateState.UPDATING
        or is_resumed
        or (not gate and not report.held_by and _has_begun(draft, newest))
    ):
        put_report(draft, replace(report, held_by=""))
        return False
    seconds = UPDATE_TIMEOUT.of(draft.service.spec.labels)
    since = draft.times.begin(max(status.started_at or 0.0, wait.since))
    until = since + seconds if seconds and wait.since < inf else None
    if gate and gate.failure:
        set_state(draft, UpdateState.PAUSED, UpdateCause.SERVICE_FAILED, gate.failure)
    elif until is not None and until <= draft.now:
        set_state(draft, UpdateState.PAUSED, UpdateCause.HELD_TOO_LONG, wait.reason)
    else:
        if until is not None:
            draft.wake(until)
        draft.wait(replace(wait, until=until))
        put_report(draft, replace(report, held_by=wait.reason))
    return True


def _note_stop(draft: Draft) -> None:
    """Keep the version that a service runs when it is stopped, since its tasks are deleted."""
    service, view = draft.service, draft.context.view
    assert service is not None
    is_off = service.spec.mode == ReplicatedMode(replicas=0) or is_stopped(service.spec.labels)
    can_store = view is not None and view.feature_level == FEATURE_LEVEL
    if is_off and can_store and choose_first_version(draft):
        put_status(draft, replace(get_status(draft), starts_served=True))


def _has_begun(draft: Draft, newest: Iterable[Task]) -> bool:
    return any(is_of_this_update(draft, task) and not is_dirty(draft, task) for task in newest)


def _find_node_wait(draft: Draft, tasks: Iterable[Task], *, is_idle: bool) -> Wait | None:
    """Return the wait of an update for nodes; `is_idle` if it has nothing else to do.

    It moves no task during an outage, whereas a rollback does not wait.
    """
    nodes = draft.nodes
    is_exposed = nodes.held and get_status(draft).state is UpdateState.UPDATING
    if is_exposed and (held := sorted(nodes.held.intersection(task.node_id for task in tasks))):
        objects = (Awaited("node", node_id, nodes.by_id[node_id].name) for node_id in held)
        return make_wait(WaitKind.OUTAGE, Blocks.UPDATE, *objects)
    return (
        make_wait(WaitKind.NODES_AWAY, Blocks.UPDATE) if is_idle and _lacks_nodes(draft) else None
    )


def _find_answer_wait(draft: Draft) -> Wait | None:
    """Hold an update whose version has answered nothing; `errorrates` ends that in time."""
    if not is_in_doubt(draft):
        return None
    return replace(make_wait(WaitKind.ANSWER, Blocks.UPDATE), recheck_at=draft.now + DOUBT_SECONDS)


def _proceed(draft: Draft, fresh: dict[Slot, Task], dirty: dict[Slot, Task]) -> str:
    """Replace the next tasks, or end the update; return what holds it up.

    Args:
        draft: the service's tasks.
        fresh: the newest wanted task of each slot that is not dirty.
        dirty: that of each other slot, which must be replaced.
    """
    assert draft.service is not None
    running = TaskState.RUNNING
    starting = draft.starting(draft.closed.quiet) | {
        slot: fresh[slot]
        for slot in filterfalse(draft.closed.quiet.__contains__, fresh)
        if fresh[slot].status.state < running
    }
    spare = [starting[slot] for slot in sorted(starting) if is_spare(draft, starting[slot])]
    if len(spare) == len(fresh) + len(dirty):
        spare = []  # An update of which no task runs has not succeeded.
    for slot in map(slot_of, spare):
        del fresh[slot], starting[slot]
    slot_count = len(fresh) + len(dirty) + len(draft.waiting)
    failed, stuck = list_failures(draft), stuck_tasks(draft, starting.values())
    if stop_if_failed(draft, failed, stuck, slot_count):
        return ""
    holdup = explain_holdup(draft, starting.values(), (t for t in failed if slot_of(t) in dirty))
    # A slot whose failure the spec tolerates does not count, so the update goes on without it.
    failed_slots = set(map(slot_of, (*failed, *stuck)))
    in_flight = draft.waiting | starting.keys() | _in_their_delay(draft, fresh)
    config = config_of(draft.service)
    monitor = get_monitor_seconds(draft.service)
    if is_start_first(draft.service):
        in_flight |= draining_slots(draft, monitor_seconds=monitor) - dirty.keys()
    unproven = in_flight
    has_steps = present_step(draft.service) is not None
    is_observed = is_first_batch_observed(draft.service) and not (has_steps and dirty)
    if (
        is_observed
        and not is_in_doubt(draft)
        and not _has_first_batch_passed(draft, fresh.values(), slot_count, is_last=not dirty)
    ):
        unproven = in_flight | fresh.keys()
    tasks = chain(fresh.values(), dirty.values())
    is_idle = not dirty and not in_flight
    if wait := _find_node_wait(draft, tasks, is_idle=is_idle) or _find_answer_wait(draft):
        draft.wait(wait)
        return wait.reason
    if not dirty:
        if not in_flight - set(map(slot_of, stuck)):
            _complete(draft, fresh.values(), spare)
        return holdup
    parallelism = config.parallelism or slot_count
    room = parallelism - len(in_flight - failed_slots)
    room_for_running = parallelism - len(unproven - failed_slots)
    if has_steps:
        left = room_in_step(draft, fresh, slot_count, failed_slots, monitor_seconds=monitor)
        room, room_for_running = min(room, left), min(room_for_running, left)
    _switch(draft, dirty, failed_slots, room=room, room_for_running=room_for_running)
    return holdup


def _lacks_nodes(draft: Draft) -> bool:
    """Tell whether a global service's new version is untried, because all its nodes are away."""
    if not draft.rules.is_bound_to_nodes or draft.closed.quiet:
        return False
    incumbents = [*draft.closed.stale.values(), *map(find_incumbent, draft.slots().values())]
    is_away = any(task.node_id not in draft.nodes.taking for task in incumbents)
    is_tried = any(is_wanted(task) and task.is_tentative for task in draft.tasks())
    return is_away and not is_tried and all(is_dirty(draft, task) for task in incumbents)


def _has_first_batch_passed(
    draft: Draft, fresh: Iterable[Task], slot_count: int, *, is_last: bool
) -> bool:
    """Tell whether as many tasks as a batch has have run for the monitoring time.

    Tasks that needed no replacement count as well. The result is stored in the service's update
    status, so that the next leader does not observe a first batch again. While other slots wait for
    the first batch, the status has the time at which the observation ends.
    """
    service = draft.service
    assert service is not None
    size = min(config_of(service).parallelism or slot_count, slot_count)
    due = sorted(compute_proven_at(draft, t) for t in fresh if t.status.state is TaskState.RUNNING)
    until = due[size - 1] if 0 < size <= len(due) else None
    is_passed = until is not None and until <= draft.now
    if until is not None and not is_passed:
        draft.wait(make_wait(WaitKind.MONITORING, Blocks.UPDATE, until=until))
    is_shown = not is_passed and (not is_last or is_start_first(service))
    put_report(draft, replace(read_report(draft), monitored_until=until if is_shown else None))
    put_status(draft, replace(get_status(draft), is_first_batch=not is_passed))
    return is_passed


def _in_their_delay(draft: Draft, fresh: dict[Slot, Task]) -> set[Slot]:
    """Return the slots whose new task has run for less than the update's delay."""
    assert draft.service is not None
    delay = config_of(draft.service).delay_ns / NANOSECONDS
    found = set()
    for slot, task in fresh.items() if delay else ():
        free_at = draft.times.begin(task.status.running_at) + delay
        is_recent = free_at > draft.now and task.status.state >= TaskState.RUNNING
        if is_recent and is_of_this_update(draft, task):
            draft.wait(make_wait(WaitKind.UPDATE_DELAY, Blocks.UPDATE, until=free_at))
            found.add(slot)
    return found


def _switch(
    draft: Draft, dirty: dict[Slot, Task], failed: set[Slot], *, room: int, room_for_running: int
) -> None:
    """Replace the tasks of dirty slots by tasks of the present spec.

    Tasks that do not run are replaced first. They do not wait for the observation of the first
    batch, since the service loses nothing by their replacement.

    Args:
        draft: the service's tasks.
        dirty: the dirty slots, each with its task.
        failed: the slots with a failure that the spec tolerates.
        room: how many slots may be switched now.
        room_for_running: how many of these may have a task that runs.
    """
    assert draft.service is not None
    if room <= 0:
        return
    slots: Iterable[Slot] = _in_order(draft, dirty)
    if draft.nodes.held:  # A task there cannot be stopped, and would hold a rollback up.
        slots = sorted(slots, key=lambda slot: dirty[slot].node_id in draft.nodes.held)
    for slot in slots:
        is_running = dirty[slot].status.state is TaskState.RUNNING
        if room <= 0 or not draft.has_room() or (is_running and room_for_running <= 0):
            break
        rows = draft.open(slot)
        old, *_ = wanted = list(filter(is_wanted, rows))
        for superseded in phases.read_superseded(draft, old, wanted):
            advance(draft, superseded)
        method = _choose_method(draft, old, is_running=is_running)
        attempt = None if method is Method.STOP_FIRST else _newest_attempt(draft, rows)
        # If the restart policy allows no other attempt, the slot keeps its old task.
        is_taken = replace_task(draft, method, old, attempt) is not Phase.EXHAUSTED
        if is_taken and not (method is Method.PREPARE_FIRST and slot in failed):
            room -= 1
            room_for_running -= 1


def _choose_method(draft: Draft, old: Task, *, is_running: bool) -> Method:
    """Keep a working task for as long as the update's order allows."""
    assert draft.service is not None
    is_working = needs_tentative_successor(draft, old)
    is_unplaced = old.status.state < TaskState.ASSIGNED
    if is_start_first(draft.service) and (is_working or not is_unplaced):
        return Method.START_FIRST
    if is_working and (is_running or not has_replicated_data(draft, old)):
        return Method.PREPARE_FIRST
    return Method.STOP_FIRST


def _in_order(draft: Draft, dirty: dict[Slot, Task]) -> Iterator[Slot]:
    """Yield first the slots whose tasks do not run, and last those whose tasks have run for long.

    Tasks that have not run for the monitoring time are from an update that this one has cut short.
    """
    assert draft.service is not None
    begin, is_set, running = draft.times.begin, draft.times.is_set, TaskState.RUNNING
    since = draft.now - get_monitor_seconds(draft.service)
    ranks: list[list[Slot]] = [[], [], [], []]
    doubtful = dirty
    if not is_set and draft.closed.stale_since <= since:
        # Of thousands of stale slots only those whose tasks do not run are worth a look.
        opened = filterfalse(draft.closed.stale.__contains__, dirty)
        slots = (*opened, *filter(dirty.__contains__, draft.starting(draft.closed.stale)))
        doubtful = {slot: dirty[slot] for slot in slots}
        ranks[-1] += filterfalse(doubtful.__contains__, dirty)
    for slot, task in doubtful.items():
        at = task.status.running_at
        is_proven = (not is_set and at <= since) or begin(at) <= since
        ranks[2 * (task.status.state is running) + is_proven].append(slot)
    for rank in ranks:
        yield from sorted(rank, key=itemgetter(1 if draft.rules.is_bound_to_nodes else 0))


def _newest_attempt(draft: Draft, rows: list[Task]) -> Task | None:
    """Return the newest task that this update has created in a slot with a dirty task, if any."""
    attempts = (
        task for task in reversed(rows) if draft.is_present(task) and is_of_this_update(draft, task)
    )
    return next(attempts, None)


def _complete(draft: Draft, newest: Iterable[Task], spare: list[Task]) -> None:
    """End the update if all tasks have run for the monitoring time."""
    service = draft.service
    assert service is not None
    began = map(draft.times.begin, [task.status.running_at for task in newest])
    due = compute_monitored_until(draft, max(began, default=0.0))
    if due > draft.now:
        draft.wait(make_wait(WaitKind.MONITORING, Blocks.UPDATE, until=due))
        return
    view = draft.context.view
    password = None if view is None else view.table(PasswordChange).get(service.id)
    if password and password.is_awaited:
        draft.wait(await_change(service, password, Blocks.UPDATE))
        return
    if not list_failures(draft):
        draft.service = replace(service, served_version=service.spec_version)
    for task in (task for task in spare if task.is_tentative):
        advance(draft, phases.read_spare(draft, task))
    state = UpdateState.ROLLBACK_COMPLETED if is_rollback(service) else UpdateState.COMPLETED
    if spare:
        detail = f"{len(spare)} of its tasks: {spare[0].status.err}"
        set_state(draft, state, UpdateCause.LEFT_PENDING, detail)
    elif password and password.error:
        set_state(draft, state, UpdateCause.PASSWORD_KEPT, password.error)
    else:
        set_state(draft, state, UpdateCause.COMPLETED)

"""The updater: replaces tasks that were created from an older spec, a few at a time.

Like all parts of a pass, it decides from the present tasks and not from a record of earlier steps.

* A slot is *dirty* if its task must be replaced because the service's spec has changed
  (`scheduler.replacement` has the rules). A global service's slot on a node that accepts no tasks
  now is left alone until the node does, since the next task could not be placed.
* A slot is *in flight* if its task has the present spec and is not RUNNING yet, has been RUNNING
  for less than the update's delay, or will be created after a restart delay.
* The dirty slots and those in flight share the update's `parallelism`: a dirty slot gets its new
  task when fewer than that are in flight.
* A task of the present spec has *failed* if it ends within the update's `monitor` time, or before
  it runs. If too many have failed, the update is paused, rolled back or continued, as the spec
  says.

The first batch, of `parallelism` slots, is observed. The second batch begins when the tasks of the
first have run for the `monitor` time; with start-first, the old tasks of the first batch run until
then. So if a new version crashes a second after its start, one batch is lost and not the whole
service. Docker Swarm goes on as soon as the new tasks run. A service may have steps instead
(`canary.py`). Source of defaults and rules: swarmkit manager/orchestrator/update.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from itertools import chain, filterfalse
from math import inf
from operator import itemgetter

import msgspec

from manager.orchestrator.canary import keeps_versions, present_step, room_in_step
from manager.orchestrator.dependencies import is_paused_by_gate
from manager.orchestrator.draft import Draft
from manager.orchestrator.holdups import describe_holdup, draining_slots, stuck_tasks
from manager.orchestrator.plan import Slot, is_wanted, slot_of
from manager.orchestrator.serving import (
    find_incumbent,
    find_predecessor,
    has_replicated_data,
    is_preflight,
    is_spare,
    needs_tentative_successor,
)
from manager.proxy.overlap import starts_first
from proto.objects import (
    NANOSECONDS,
    RestartCondition,
    Service,
    Task,
    UpdateConfig,
    UpdateState,
    UpdateStatus,
)
from proto.services.choices import UPDATE_TIMEOUT, VOLUME_WRITERS, has_canary
from proto.services.restarts import is_replaced, restart_delay_seconds
from proto.services.updates import (
    UPDATE_GATE_FAILED,
    UPDATE_HELD_TOO_LONG,
    UPDATE_IN_PROGRESS,
    UPDATE_LEFT_PENDING,
    UPDATE_RESUMED,
)
from proto.states import TaskState
from scheduler import must_be_replaced
from scheduler.filters import names_replicated_driver

ROLLBACK_REFUSED = "update paused because it cannot be rolled back: "
_FAILURES = frozenset({TaskState.FAILED, TaskState.REJECTED, TaskState.COMPLETE})
_HELD = "; it "
_WAITING = "; waiting for "
_OBSERVED = "; monitoring the canary until "
_OBSERVED_LEGACY = "; first batch under observation until "
"""The same marker in a status that a manager of an older version has stored."""


def is_dirty(draft: Draft, task: Task) -> bool:
    """Tell whether a task must be replaced because its service's spec has changed."""
    assert draft.service is not None
    if task.spec_version == draft.service.spec_version:
        return task.status.is_outdated
    difference = draft.difference(task.spec_version)
    node = draft.nodes.by_id.get(task.node_id)
    return must_be_replaced(task, difference, draft.service.spec.task, node)


def config_of(service: Service) -> UpdateConfig:
    """Return the update settings of a service; during a rollback those for rollbacks."""
    return _given_config(service) or UpdateConfig()


def _given_config(service: Service) -> UpdateConfig | None:
    state = _state(service)
    is_rollback = state is not None and state.is_rollback
    return service.spec.rollback if is_rollback else service.spec.update


def is_start_first(service: Service) -> bool:
    """Tell whether a new task starts before the old one stops.

    If both would write to a volume that only one may have, it does not, whatever the settings say.
    """
    return starts_first(service.spec, _given_config(service)) and not has_lone_volume(service)


def has_lone_volume(service: Service) -> bool:
    """Tell whether the service's tasks write to a volume that only one of a slot may have."""
    return names_replicated_driver(service.spec.task) or any(
        VOLUME_WRITERS.of(mount.volume_labels) == "one" and not mount.read_only
        for mount in service.spec.task.container.mounts
    )


def _state(service: Service) -> UpdateState | None:
    return service.update_status.state if service.update_status else None


def is_paused(service: Service) -> bool:
    """Tell whether an update or a rollback is paused."""
    state = _state(service)
    return state is not None and state.is_paused


def is_active(service: Service) -> bool:
    """Tell whether an update or a rollback is in progress."""
    state = _state(service)
    return state is not None and state.is_active


def update(draft: Draft) -> None:
    """Make the changes that a rolling update needs now."""
    assert draft.service is not None
    slots = {
        slot: [task for task in tasks if is_wanted(task)] for slot, tasks in draft.slots().items()
    }
    newest = {slot: _end_pair(draft, tasks) for slot, tasks in slots.items() if tasks}
    if is_paused_by_gate(draft.service) and draft.gate and not draft.gate.failure:
        _set_status(draft, UpdateState.UPDATING, UPDATE_IN_PROGRESS)  # Another run has begun.
    if is_paused(draft.service):
        return
    dirty = {slot: task for slot, task in newest.items() if is_dirty(draft, task)}
    dirty |= draft.stale
    if draft.rules.is_bound_to_nodes:
        replaceable = draft.rules.is_replaceable
        dirty = {slot: task for slot, task in dirty.items() if replaceable(slot, draft.nodes)}
    if not is_active(draft.service):
        if not dirty:
            return
        _set_status(draft, UpdateState.UPDATING, UPDATE_IN_PROGRESS)
    if draft.deferred:
        return  # The next pass has all slots, now that there is an update.
    if draft.rules.is_bound_to_nodes:
        newest |= draft.stale  # Only here are some of them not dirty.
    fresh = draft.quiet | {slot: task for slot, task in newest.items() if slot not in dirty}
    before = draft.service
    _show_holdup(draft, "")
    if not ((dirty or draft.gate) and _is_held(draft, fresh.values())):
        _show_holdup(draft, _proceed(draft, fresh, dirty))
    if draft.service == before:
        draft.service = before


def _show_holdup(draft: Draft, holdup: str) -> None:
    service = draft.service
    assert service is not None
    assert service.update_status is not None
    if is_active(service) and not draft.has_new_verdict:
        message = service.update_status.message.partition(_WAITING)[0]
        message += holdup and f"{_WAITING}{holdup}"
        status = msgspec.structs.replace(service.update_status, message=message)
        draft.service = msgspec.structs.replace(service, update_status=status)


def _is_held(draft: Draft, newest: Iterable[Task]) -> bool:
    """Tell whether the update has to wait for another service before it replaces the first task.

    After the time that a task of an update may take, the update is paused instead. A user who then
    resumes it wants it to go on without the other service.
    """
    service = draft.service
    assert service is not None
    assert service.update_status is not None
    status = service.update_status
    if not draft.update_waits and _HELD not in status.message:
        return False
    message = status.message.partition(_HELD)[0]
    # A new replica, or the successor of a lost task, does not end a wait.
    is_begun = (
        not draft.gate
        and _HELD not in status.message
        and any(_is_of_this_update(draft, t) and not is_dirty(draft, t) for t in newest)
    )
    seconds = UPDATE_TIMEOUT.of(service.spec.labels) or inf
    until = draft.times.begin(status.started_at or 0.0) + seconds
    is_held = bool(draft.update_waits) and status.state is UpdateState.UPDATING
    is_held = is_held and not is_begun and message != UPDATE_RESUMED
    if is_held and draft.gate and draft.gate.failure:
        _set_status(draft, UpdateState.PAUSED, f"{UPDATE_GATE_FAILED} {draft.gate.failure}")
        return True
    if is_held and until <= draft.now:
        reason = f"{UPDATE_HELD_TOO_LONG} {draft.update_waits}"
        _set_status(draft, UpdateState.PAUSED, reason)
        return True
    if is_held:
        if until < inf:
            draft.wake(until)
        message += f"{_HELD}is {draft.update_waits}"
    if message != status.message:
        status = msgspec.structs.replace(status, message=message)
        draft.service = msgspec.structs.replace(service, update_status=status)
    return is_held


def _awaits_held_nodes(draft: Draft, tasks: Iterable[Task]) -> bool:
    """Tell whether an update would move tasks during an outage; a rollback does not wait."""
    assert draft.service is not None
    status, held = draft.service.update_status, draft.nodes.held
    if not held or status is None or status.state is not UpdateState.UPDATING:
        return False
    return any(task.node_id in held for task in tasks)


def _proceed(draft: Draft, fresh: dict[Slot, Task], dirty: dict[Slot, Task]) -> str:
    """Replace the next tasks, or end the update; return what holds it up.

    Args:
        draft: the service's tasks.
        fresh: the newest wanted task of each slot that is not dirty.
        dirty: that of each other slot, which must be replaced.
    """
    assert draft.service is not None
    running = TaskState.RUNNING
    starting = draft.starting(draft.quiet) | {
        slot: fresh[slot]
        for slot in filterfalse(draft.quiet.__contains__, fresh)
        if fresh[slot].status.state < running
    }
    spare = [starting[slot] for slot in sorted(starting) if is_spare(draft, starting[slot])]
    if len(spare) == len(fresh) + len(dirty):
        spare = []  # An update of which no task runs has not succeeded.
    for slot in map(slot_of, spare):
        del fresh[slot], starting[slot]
    slot_count = len(fresh) + len(dirty) + len(draft.waiting)
    failed, stuck = _failures(draft), stuck_tasks(draft, starting.values())
    if _has_failed(draft, failed, stuck, slot_count):
        return ""
    holdup = describe_holdup(draft, starting.values(), (t for t in failed if slot_of(t) in dirty))
    # A slot whose failure the spec tolerates does not count, so the update goes on without it.
    failed_slots = set(map(slot_of, (*failed, *stuck)))
    in_flight = draft.waiting | starting.keys() | _in_their_delay(draft, fresh)
    config = config_of(draft.service)
    monitor = config.monitor_ns / NANOSECONDS
    if is_start_first(draft.service):
        in_flight |= draining_slots(draft, monitor_seconds=monitor) - dirty.keys()
    unproven = in_flight
    has_steps = present_step(draft.service) is not None
    is_observed = is_first_batch_observed(draft.service) and not (has_steps and dirty)
    if is_observed and not _has_first_batch_passed(
        draft, fresh.values(), slot_count, is_last=not dirty
    ):
        unproven = in_flight | fresh.keys()
    is_held = _awaits_held_nodes(draft, chain(fresh.values(), dirty.values()))
    if is_held or (not dirty and not in_flight and _lacks_nodes(draft)):
        return "nodes that went silent together" if is_held else "one of its nodes to accept tasks"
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
    if not draft.keeps_serving or not draft.rules.is_bound_to_nodes or draft.quiet:
        return False
    incumbents = [*draft.stale.values(), *map(find_incumbent, draft.slots().values())]
    is_away = any(task.node_id not in draft.nodes.taking for task in incumbents)
    is_tried = any(is_wanted(task) and task.is_tentative for task in draft.tasks())
    return is_away and not is_tried and all(is_dirty(draft, task) for task in incumbents)


def is_first_batch_observed(service: Service) -> bool:
    """Tell whether an update is in its first batch and the service has that batch observed."""
    status = service.update_status
    is_first_batch = status is not None and status.is_first_batch
    is_stoppable = config_of(service).failure_action != "continue"
    return is_first_batch and is_stoppable and has_canary(service.spec.labels)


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
    assert service.update_status is not None
    size = min(config_of(service).parallelism or slot_count, slot_count)
    due = sorted(_proven_at(draft, t) for t in fresh if t.status.state is TaskState.RUNNING)
    message = service.update_status.message.partition(_OBSERVED)[0].partition(_OBSERVED_LEGACY)[0]
    is_passed = False
    if 0 < size <= len(due):
        is_passed = due[size - 1] <= draft.now
        if not is_passed:
            draft.wake(due[size - 1])
            if not is_last or is_start_first(service):
                until = datetime.fromtimestamp(due[size - 1], UTC)
                message += f"{_OBSERVED}{until:%H:%M:%S} UTC"
    status = msgspec.structs.replace(
        service.update_status, message=message, is_first_batch=not is_passed
    )
    if status != service.update_status:
        draft.service = msgspec.structs.replace(service, update_status=status)
    return is_passed


def _proven_at(draft: Draft, task: Task) -> float:
    """Return when a running task has run for the monitoring time, in seconds since the epoch."""
    assert draft.service is not None
    monitor = config_of(draft.service).monitor_ns / NANOSECONDS
    return draft.times.begin(task.status.running_at) + monitor


def _is_of_this_update(draft: Draft, task: Task) -> bool:
    assert draft.service is not None
    status, past = draft.service.update_status, draft.times.past
    return status is not None and past(task.created_at) >= past(status.started_at or 0.0)


def _end_pair(draft: Draft, wanted: list[Task]) -> Task:  # noqa: C901 -- one branch for each case
    """Stop the older of a slot's two wanted tasks if it is not needed any more; return the newest.

    The older task is needed until the newer one runs. In an observed first batch it is needed until
    the newer one has run for the monitoring time.
    """
    service = draft.service
    assert service is not None
    if len(wanted) == 1:
        return wanted[0]
    # A task of the present spec is the newest, even if clocks were set back meanwhile.
    tasks = sorted(wanted, key=lambda task: not is_dirty(draft, task))
    newest = tasks[-1]
    if is_dirty(draft, newest) and newest.moved_from and keeps_versions(service):
        # The slot moves to another node with the version that it has.
        if newest.status.state is not TaskState.RUNNING:
            return tasks[0]
    elif is_dirty(draft, newest):
        # Another update began before the newest task ran. Keep one that runs, if there is one.
        newest = next((t for t in tasks if t.status.state is TaskState.RUNNING), newest)
    elif _is_failing(service) and tasks[0].status.state is TaskState.RUNNING:
        newest = tasks[0]  # The new task runs, but fails its requests.
    elif newest.status.state is TaskState.RUNNING:
        if is_first_batch_observed(service) and _proven_at(draft, newest) > draft.now:
            draft.wake(_proven_at(draft, newest))
            return newest
    elif newest.moved_from or is_preflight(newest) or is_start_first(service) or is_paused(service):
        return newest
    if not is_dirty(draft, newest):
        draft.set_tentative(newest, is_tentative=False)
    for task in tasks:
        if task is not newest:
            draft.want(task, TaskState.SHUTDOWN)
    return newest


def _is_failing(service: Service) -> bool:
    return service.update_status is not None and bool(service.update_status.failure)


def _in_their_delay(draft: Draft, fresh: dict[Slot, Task]) -> set[Slot]:
    """Return the slots whose new task has run for less than the update's delay."""
    assert draft.service is not None
    delay = config_of(draft.service).delay_ns / NANOSECONDS
    found = set()
    for slot, task in fresh.items() if delay else ():
        free_at = draft.times.begin(task.status.running_at) + delay
        is_recent = free_at > draft.now and task.status.state >= TaskState.RUNNING
        if is_recent and _is_of_this_update(draft, task):
            draft.wake(free_at)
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
    start_first = is_start_first(draft.service)
    slots: Iterable[Slot] = _in_order(draft, dirty)
    if draft.nodes.held:  # A task there cannot be stopped, and would hold a rollback up.
        slots = sorted(slots, key=lambda slot: dirty[slot].node_id in draft.nodes.held)
    for slot in slots:
        is_running = dirty[slot].status.state is TaskState.RUNNING
        if room <= 0 or not draft.has_room() or (is_running and room_for_running <= 0):
            break
        rows = draft.open(slot)
        old, *moving = filter(is_wanted, rows)
        for task in moving:
            draft.want(task, TaskState.SHUTDOWN)
        is_tentative = needs_tentative_successor(draft, old)
        is_unplaced = draft.keeps_serving and old.status.state < TaskState.ASSIGNED
        if start_first and (is_tentative or not is_unplaced):
            taken = int(_start_beside(draft, slot, old, rows, TaskState.RUNNING))
        elif is_tentative and (is_running or not has_replicated_data(draft, old)):
            taken = int(
                _start_beside(draft, slot, old, rows, TaskState.READY) and slot not in failed
            )
        else:
            taken = 1
            draft.want(old, TaskState.SHUTDOWN)
            draft.create(slot, desired=TaskState.READY, is_tentative=is_tentative)
        room -= taken
        room_for_running -= taken


def _in_order(draft: Draft, dirty: dict[Slot, Task]) -> Iterator[Slot]:
    """Yield first the slots whose tasks do not run, and last those whose tasks have run for long.

    Tasks that have not run for the monitoring time are from an update that this one has cut short.
    """
    assert draft.service is not None
    begin, is_set, running = draft.times.begin, draft.times.is_set, TaskState.RUNNING
    since = draft.now - config_of(draft.service).monitor_ns / NANOSECONDS
    ranks: list[list[Slot]] = [[], [], [], []]
    doubtful = dirty
    if not is_set and draft.stale_since <= since:
        # Of thousands of stale slots only those whose tasks do not run are worth a look.
        opened = filterfalse(draft.stale.__contains__, dirty)
        slots = (*opened, *filter(dirty.__contains__, draft.starting(draft.stale)))
        doubtful = {slot: dirty[slot] for slot in slots}
        ranks[-1] += filterfalse(doubtful.__contains__, dirty)
    for slot, task in doubtful.items():
        at = task.status.running_at
        is_proven = (not is_set and at <= since) or begin(at) <= since
        ranks[2 * (task.status.state is running) + is_proven].append(slot)
    for rank in ranks:
        yield from sorted(rank, key=itemgetter(1 if draft.rules.is_bound_to_nodes else 0))


def _start_beside(
    draft: Draft, slot: Slot, old: Task, rows: list[Task], desired: TaskState
) -> bool:
    """Start a task of the present spec while the old one still runs, or only prepare it.

    If an earlier task of the present spec ended before it ran, the old one stays, and another
    attempt follows according to the restart policy. If the policy allows none, the slot keeps the
    old task until a user changes the service.

    Returns:
        Whether the slot counts as one that is being updated.
    """
    assert draft.service is not None
    newest = _newest_attempt(draft, rows)
    # An attempt that has lost its node has not ended as far as is known. It is followed at once,
    # but counts like any other.
    if newest is not None and newest.status.state.is_terminal:
        service = draft.service
        monitor = config_of(service).monitor_ns / NANOSECONDS
        is_proven = newest.status.running_at + monitor < newest.status.timestamp
        if newest.status.running_at and (is_proven or not is_first_batch_observed(service)):
            # The new task ran and has ended since the last pass. If that pass had seen it run, it
            # would have stopped the old task, so that is done now.
            draft.set_tentative(newest, is_tentative=False)
            draft.want(old, TaskState.SHUTDOWN)
            return True
        policy = draft.spec_of(newest).task.restart
        if not is_replaced(newest, policy):
            return False
        delay = restart_delay_seconds(newest, policy)
        until = draft.times.begin(newest.status.timestamp) + delay
        if until > draft.now:
            draft.wake(until)
            return True
    is_tentative = needs_tentative_successor(draft, old)
    draft.create(slot, after=newest, desired=desired, is_tentative=is_tentative)
    return True


def _newest_attempt(draft: Draft, rows: list[Task]) -> Task | None:
    """Return the newest task that this update has created in a slot with a dirty task, if any."""
    attempts = (
        task
        for task in reversed(rows)
        if draft.is_present(task) and _is_of_this_update(draft, task)
    )
    return next(attempts, None)


def _failures(draft: Draft) -> list[Task]:
    """Return the failed tasks of this update, oldest first."""
    tasks = chain(draft.tasks(), draft.troubled())
    failed = [task for task in tasks if task.status.state in _FAILURES and is_failure(draft, task)]
    return sorted(failed, key=lambda task: (task.created_at, task.id))


def _has_failed(draft: Draft, failed: list[Task], stuck: list[Task], slot_count: int) -> bool:
    """Tell whether too many tasks have failed or are stuck; if so, end or pause the update."""
    service = draft.service
    assert service is not None
    config = config_of(service)
    failure = service.update_status.failure if service.update_status else ""
    if not (failed or stuck or failure) or config.failure_action == "continue":
        return False
    slots = set(map(slot_of, (*failed, *stuck)))
    if not failure and len(slots) / max(slot_count, 1) <= config.max_failure_ratio:
        return False
    is_rollback = _state(service) is UpdateState.ROLLBACK_STARTED
    verb = "rollback" if is_rollback else "update"
    if failure:
        cause = f"because {failure}"
    elif failed:
        cause = f"due to failure or early termination of task {failed[0].id}"
        if failed[0].status.state is TaskState.REJECTED and failed[0].status.err:
            cause += f": {failed[0].status.err}"
    else:
        first = min(stuck, key=lambda task: (task.created_at, task.id))
        reason = first.status.err or f"it is {first.status.state.name.lower()}"
        is_unprepared = is_preflight(first) and first.status.state < TaskState.READY
        if first.desired_state is TaskState.READY and not is_unprepared:
            reason = "the previous task has not stopped"
        seconds = UPDATE_TIMEOUT.of(service.spec.labels)
        cause = f"because task {first.id} did not start within {seconds:g} s: {reason}"
    if config.failure_action == "rollback" and not is_rollback and service.previous_spec:
        _roll_back(draft, f"update rolled back {cause}")
    else:
        state = UpdateState.ROLLBACK_PAUSED if is_rollback else UpdateState.PAUSED
        _set_status(draft, state, f"{verb} paused {cause}")
    return True


def is_failure(draft: Draft, task: Task) -> bool:
    """Tell whether a task was created by the service's present update and has failed."""
    if task.status.state not in _FAILURES:
        return False
    service = draft.service
    assert service is not None
    if not _is_of_this_update(draft, task) or not draft.is_present(task):
        return False
    is_one_off = service.spec.task.restart.condition is not RestartCondition.ANY
    if is_one_off and task.status.state is TaskState.COMPLETE:
        return False  # Such as a migration: it is meant to exit with 0.
    lived = task.status.timestamp - task.status.running_at
    monitor = config_of(service).monitor_ns / NANOSECONDS
    return not task.status.running_at or lived <= monitor


def _roll_back(draft: Draft, message: str) -> None:
    """Begin a rollback: make the service's previous spec the present one."""
    service = draft.service
    assert service is not None
    assert service.previous_spec is not None
    draft.service = msgspec.structs.replace(
        service,
        spec=service.previous_spec,
        spec_version=service.previous_spec_version,
        previous_spec=None,
        previous_spec_version=0,
        registry_auth=service.previous_registry_auth,
        previous_registry_auth=None,
        deployed_contents={},
    )
    _set_status(draft, UpdateState.ROLLBACK_STARTED, message, rollback_cause=message)


def rollback_refused(service: Service, reason: str) -> Service:
    """Return a service whose update has failed and cannot be rolled back, with the update paused.

    `reason` says why it cannot.
    """
    assert service.update_status is not None
    status = msgspec.structs.replace(
        service.update_status,
        state=UpdateState.PAUSED,
        message=ROLLBACK_REFUSED + reason,
    )
    return msgspec.structs.replace(service, update_status=status)


def _complete(draft: Draft, newest: Iterable[Task], spare: list[Task]) -> None:
    """End the update if all tasks have run for the monitoring time."""
    service = draft.service
    assert service is not None
    monitor = config_of(service).monitor_ns / NANOSECONDS
    began = map(draft.times.begin, [task.status.running_at for task in newest])
    due = max(began, default=0.0) + monitor
    if due > draft.now:
        draft.wake(due)
        return
    if draft.keeps_serving and not _failures(draft):
        draft.service = msgspec.structs.replace(service, served_version=service.spec_version)
    for task in (task for task in spare if task.is_tentative):
        draft.set_tentative(task, is_tentative=False)
        if (old := find_predecessor(draft, task)) is not None:
            draft.want(old, TaskState.SHUTDOWN)
    note = f"{UPDATE_LEFT_PENDING}{len(spare)} of its tasks: {spare[0].status.err}" if spare else ""
    if _state(service) is UpdateState.ROLLBACK_STARTED:
        _set_status(draft, UpdateState.ROLLBACK_COMPLETED, f"rollback completed{note}")
    else:
        _set_status(draft, UpdateState.COMPLETED, f"update completed{note}")


def _set_status(draft: Draft, state: UpdateState, message: str, rollback_cause: str = "") -> None:
    service = draft.service
    assert service is not None
    old = service.update_status
    started_at = old.started_at if old else None
    if state.is_active:
        started_at = draft.now
    is_first_batch = state.is_active
    if state.is_paused:
        is_first_batch = old is not None and old.is_first_batch
    if old is not None and state.is_rollback and not state.is_active:
        rollback_cause = old.rollback_cause
    is_end = state in (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)
    draft.service = msgspec.structs.replace(
        service,
        update_status=UpdateStatus(
            state=state,
            started_at=started_at,
            completed_at=draft.now if is_end else None,
            message=message,
            is_first_batch=is_first_batch,
            late_nodes=() if old is None or state.is_active else old.late_nodes,
            step=old.step if old is not None and state.is_paused else 0,
            failure=old.failure if old is not None and state.is_paused else "",
            rollback_cause=rollback_cause,
        ),
    )

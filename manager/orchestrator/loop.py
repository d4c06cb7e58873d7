"""The shell of the orchestrator: the leader's loop that runs passes and stores their plans.

An event from the store only tells which services may need a pass. The pass itself (`step`) works on
a view of the store: on its head, since the plan's transaction will run on the head as well. A plan
for the committed state would be refused as long as any change of the same objects waits for the
disk. A plan's transaction first checks that all objects are still those that the plan was made for.
If not, the plan is discarded, and the service gets another pass.

The next pass does not wait until a plan is committed: after the failure of a node hundreds of
services have one each. Meanwhile the loop takes no events, since they would be older than the plans
that it has counted already. If a plan is not committed, it counts everything anew.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice
from typing import Any

import msgspec
import structlog

from manager.allocator.addresses import AddressAllocator
from manager.allocator.endpoints import allocate_places
from manager.allocator.growth import grow
from manager.orchestrator.jobs.scheduled import has_due_run, next_run, write_runs
from manager.orchestrator.large.slot_cache import KeptSlots
from manager.orchestrator.large.standby import COUNTED_MAX, Standby, count_usage
from manager.orchestrator.latencies import TaskLatencies
from manager.orchestrator.modes import mode_of
from manager.orchestrator.nodes import Nodes
from manager.orchestrator.passes import step
from manager.orchestrator.plan import ServicePlan
from manager.orchestrator.recovery.pacing import Pacer
from manager.orchestrator.recovery.returns import ReturnWatch, Window, is_away
from manager.orchestrator.storing import (
    delete_unused_specs,
    history_limit_of,
    split,
    state_of,
    write,
)
from manager.orchestrator.times import ClockWatch, Times
from manager.orchestrator.updates.former import has_former_contents, renew_former
from manager.orchestrator.volumes.replicated import list_affected
from manager.orchestrator.waits.dependencies import (
    Dependents,
    HeardNodes,
    find_start_wait,
    find_update_wait,
    join_names,
)
from manager.proxy.reports import read_outcome
from manager.store.store import Store
from manager.store.tables import View
from manager.store.tasks.occupancy import most_important_first, priority_in, residents_in
from manager.store.tasks.spec_versions import unused_specs
from manager.store.volumes.replicated.rows import find_pin
from manager.store.watch import Change, Event, Resync, Watch
from proto.clock import Clock
from proto.errors import InvalidError, NotFoundError, PreconditionError, SwarmError
from proto.ids import NodeID, ServiceID, TaskID
from proto.objects import (
    Cluster,
    DatabaseUpgrade,
    LocalVolume,
    Node,
    PasswordChange,
    ReplicatedVolume,
    Service,
    Task,
    VolumeContent,
    VolumeOperation,
    is_job,
)
from proto.routing.traffic import TrafficLog
from scheduler import Usage

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# What says that one change cannot be made, and nothing about others.
_REFUSED = (InvalidError, NotFoundError, PreconditionError)

_WATCHED = (
    Service,
    Task,
    Node,
    Cluster,
    ReplicatedVolume,
    VolumeOperation,
    LocalVolume,
    DatabaseUpgrade,
    PasswordChange,
)
# How long the loop waits after a write failed, for example because the disk is full.
RETRY_SECONDS = 1.0
# How long it leaves a service alone whose pass has met a bug, unless the service changes.
CRASHED_SECONDS = 30.0
# How long it waits at most while any service has a time to be woken at, as clocks may be set.
CLOCK_UNREAD_SECONDS_MAX = 60.0
# After a pass a service has no other one for so many times as long as the pass took, but for no
# longer than the maximum. While thousands of tasks start, something changes at each moment,
# and with a pass for each change the manager would do little else. Small services need no rest.
REST_FACTOR = 9
# A large service rests so many times longer after a pass that has changed no task.
VAIN_FACTOR = 5
REST_SECONDS_MIN, REST_SECONDS_MAX = 0.01, 0.5
# For how many seconds passes follow one another before other asyncio tasks get their turn.
TURN_SECONDS = 0.01
# How late the end of that turn may be on a manager that keeps up with its nodes.
LATE_SECONDS_MAX = 0.05
# How long free room waits at most until it is offered to all services that wait for some.
OFFER_SECONDS_MAX = 10.0
# How many plans wait for the log at a time.
PROPOSED_MAX = 64
# How many services that have not changed get a pass in one round.
CHECKED_MAX = 50
# From so many tasks on, a service's slots are kept from pass to pass (`kept.py`).
KEPT_TASKS_MIN = 1000


class _Large(msgspec.Struct):
    """The slots of a large service, and the tasks that may have changed since they were put."""

    slots: KeptSlots
    touched: dict[TaskID, None]


class Orchestrator:
    """Runs a pass for each service that needs one, while this manager leads."""

    def __init__(
        self,
        store: Store,
        *,
        clock: Clock,
        rng: random.Random,
        latencies: TaskLatencies | None = None,
        has_session: Callable[[NodeID], bool] = lambda _: True,
        standby: Standby | None = None,
        traffic: TrafficLog | None = None,
    ) -> None:
        """Work on `store`; `rng` draws the IDs of tasks, `has_session` asks the dispatcher."""
        self._standby = standby
        self._traffic = traffic or TrafficLog()
        self._heard = HeardNodes(has_session)
        self._latencies = latencies or TaskLatencies()
        self._store = store
        self._clock = clock
        self._known_since = clock.wall()
        self._watch = ClockWatch(self._known_since, clock.monotonic())
        self._rng = rng
        self._dirty: dict[ServiceID, None] = {}
        # Those that get a pass only in case they need one, as from a new leader: some in each
        # round, so that what has really changed does not wait for thousands.
        self._unchecked: list[ServiceID] = []
        self._wakes: dict[ServiceID, float] = {}
        # Until when services have no other pass, by the monotonic clock.
        self._rests: dict[ServiceID, float] = {}
        # The services whose tasks wait for room, with the seconds that their last passes took;
        # whether there is more since they were last offered some, and when they may be again.
        self._short: dict[ServiceID, float] = {}
        self._has_room = False
        self._offer_at = float("-inf")
        self._global: dict[ServiceID, None] = {}
        self._dependents = Dependents()
        # None while it has to be counted anew.
        self._usage: Usage | None = None
        self._large: dict[ServiceID, _Large] = {}
        # Plans that are in the store's head and in `_usage`, but not committed yet.
        self._proposed: list[asyncio.Future[bool]] = []
        self._turn_at = 0.0
        self._has_nodes_changed = True
        self._pacer = Pacer()
        self._returns = ReturnWatch()
        self._nodes: tuple[object, Nodes] | None = None

    async def run(self) -> None:
        """Run until cancelled."""
        async with self._store.watch(*_WATCHED) as watch:
            watch.batch_bursts(Service)
            self._usage = None
            while True:
                try:
                    await self._work(watch)
                except SwarmError as error:
                    log.warning("orchestrator_write_failed", error=error.message)
                    self._usage = None
                    await asyncio.sleep(RETRY_SECONDS)
                await self._wait(watch)

    async def _wait(self, watch: Watch) -> None:
        """Wait for an event, or until a service may have a pass that it needs; take all events."""
        if self._usage is not None and not self._ready():
            try:
                async with asyncio.timeout(self._seconds_to_wake()):
                    for event in await anext(watch):
                        self._take(event)
            except TimeoutError:
                return
        self._take_all(watch)

    def _take_all(self, watch: Watch) -> None:
        for event in watch.drain():
            self._take(event)
        now = self._clock.monotonic()
        if self._has_room and now >= self._offer_at:
            self._offer_room(self._short)
            self._has_room = False
            # If hundreds wait in vain, the end of each task would otherwise cost all their passes.
            seconds = sum(self._short.values())
            if seconds > TURN_SECONDS:
                self._offer_at = now + min(seconds * REST_FACTOR, OFFER_SECONDS_MAX)

    def _offer_room(self, services: Iterable[ServiceID]) -> None:
        """Give services a pass at once, since others would take the room while they rest."""
        for service_id in services:
            self._dirty[service_id] = None
            self._rests.pop(service_id, None)

    def _seconds_to_wake(self) -> float | None:
        now = self._clock.monotonic()
        times = [self._rests[service_id] - now for service_id in self._dirty]
        if self._has_room:
            times.append(self._offer_at - now)
        if self._pacer.waiting:
            times.append(self._pacer.due_at - now)
        if self._wakes:
            times += (min(self._wakes.values()) - self._clock.wall(), CLOCK_UNREAD_SECONDS_MAX)
        return max(min(times), 0.0) if times else None

    def _ready(self) -> list[ServiceID]:
        """Return the services that need a pass and do not rest."""
        now = self._clock.monotonic()
        return [one for one in self._dirty if self._rests.get(one, now) <= now]

    async def _start_over(self, watch: Watch) -> None:
        """Compute anew all that the loop derives from events.

        With 100,000 tasks that takes half a second, in which heartbeats must go on.
        """
        watch.drain()
        view = self._store.view()
        usage = self._standby.take() if self._standby is not None else None
        later: list[Event] = []
        if usage is None:
            usage, later = await count_usage(self._store, watch, self._take_turns, COUNTED_MAX)
        self._usage = usage
        self._large.clear()
        self._global = {
            service.id: None
            for service in sorted(view.services, key=lambda service: service.id)
            if mode_of(service.spec.mode).is_bound_to_nodes
        }
        self._mark_all(view)
        for event in later:
            self._take(event)

    def _mark_all(self, view: View) -> None:
        marked = {service.id for service in view.services}
        marked |= set(view.tasks.keys("service_id"))
        # If the manager stopped while a service was removed, only its spec versions may be left.
        marked |= {row.service_id for row in view.spec_versions}
        # Sorted, so that a simulation with the same seed takes the same course.
        self._unchecked = most_important_first(view, sorted(marked))
        self._check_some()

    def _check_some(self) -> None:
        self._dirty |= dict.fromkeys(self._unchecked[:CHECKED_MAX])
        del self._unchecked[:CHECKED_MAX]

    def _take(self, event: Event | Resync) -> None:
        if isinstance(event, Resync) or self._usage is None:
            self._usage = None
            return
        changed = event.new or event.old
        match changed:
            case Task():
                self._take_task(event)
            case Service():
                self._dirty[changed.id] = None
                self._dirty.update(dict.fromkeys(self._dependents.of(changed.spec.name)))
                # A service's mode never changes, so the set of global services is always right.
                if event.new is None:
                    # The removed service's addresses are free for tasks that wait for one.
                    self._has_room = True
                    self._global.pop(changed.id, None)
                elif mode_of(changed.spec.mode).is_bound_to_nodes:
                    self._global[changed.id] = None
            case Node() if _matters(event):
                self._has_nodes_changed |= isinstance(old := event.old, Node) and (
                    is_away(old) != is_away(changed)
                )
                self._mark_concerned(changed.id)
            case Cluster() if _matters(event):
                self._mark_all(self._store.view())
            case ReplicatedVolume() | VolumeOperation() | DatabaseUpgrade() | PasswordChange():
                self._offer_room(list_affected(self._store.head(), changed))
            case LocalVolume():
                self._has_room = True  # A task that waits for one node may belong on another now.
                self._mark_expecting(changed, is_deleted=event.new is None)
            case _:
                pass

    def _take_task(self, event: Change) -> None:
        """Update the usage of nodes; if resources became free, services that wait get a pass."""
        assert self._usage is not None
        old, new = event.old, event.new
        assert old is None or isinstance(old, Task)
        assert new is None or isinstance(new, Task)
        changed = new or old
        assert changed is not None
        self._latencies.note(old, new, self._clock.wall())
        if self._usage.apply(old, new):
            self._has_room = True
        self._dirty[changed.service_id] = None
        if (large := self._large.get(changed.service_id)) is not None:
            large.touched[changed.id] = None
        if self._dependents:
            service = self._store.head().services.get(changed.service_id)
            if service is not None:
                self._dirty.update(dict.fromkeys(self._dependents.of(service.spec.name)))

    def _mark_expecting(self, volume: LocalVolume, *, is_deleted: bool) -> None:
        """Mark the services whose tasks were placed for a volume that is gone."""
        is_gone = is_deleted or volume.content is VolumeContent.MISSING
        for task in self._store.head().tasks.find("node_id", volume.node_id) if is_gone else ():
            if volume.name in task.existing_volumes:
                self._dirty[task.service_id] = None

    def _mark_concerned(self, node_id: NodeID) -> None:
        """Mark the services that a change of a node concerns.

        They are those with a task on the node, those with a task that waits for a node, and all
        global services.
        """
        marked = {task.service_id for task in self._store.head().tasks.find("node_id", node_id)}
        self._has_room = True
        for service_id in (*sorted(marked), *self._global):
            self._dirty[service_id] = None

    async def _work(self, watch: Watch) -> None:
        """Run a pass for each service that needs one."""
        self._turn_at = self._clock.monotonic()
        while True:
            await self._catch_up(watch)
            self._check_some()
            now = self._times().now
            if self._pacer.waiting or self._has_nodes_changed:
                self._follow_recovery(self._store.head(), now)
            for service_id in [one for one, at in self._wakes.items() if at <= now]:
                del self._wakes[service_id]
                self._dirty[service_id] = None
            if not (ready := self._ready()):
                return
            if self._has_room:
                rank = partial(priority_in, self._store.head())
                lowest = min(map(rank, ready))
                self._offer_room(one for one in self._short if rank(one) > lowest)
                ready = self._ready()
            # Each service has one pass in a round, so that none keeps the others waiting.
            for service_id in most_important_first(self._store.head(), ready):
                if not 0 < len(self._proposed) < PROPOSED_MAX or self._proposed[0].done():
                    await self._catch_up(watch)
                del self._dirty[service_id]
                self._wakes.pop(service_id, None)
                self._rests.pop(service_id, None)
                await self._attempt(service_id, watch)
                await self._take_turns()
            began = self._clock.monotonic()
            await asyncio.sleep(0)
            self._turn_at += self._clock.monotonic() - began

    def _follow_recovery(self, view: View, now: float) -> Window | None:
        """Let the next tasks of lost nodes be replaced; return the window for returning nodes."""
        assert self._usage is not None
        nodes, self._has_nodes_changed = self._nodes_of(view), False
        self._offer_room(self._pacer.release(view, nodes, self._usage, self._clock.monotonic()))
        return self._returns.find_window(nodes, now)

    async def _take_turns(self) -> None:
        """After a stretch of work, leave the event loop to others for as long.

        One turn of it would not do: a heartbeat takes several, and a registration a dozen. While
        the pause ends late, the manager is behind with the nodes, and more tasks would add to that.
        """
        now = self._clock.monotonic()
        seconds = now - self._turn_at
        # No longer: tasks that trickle go in a message each, which keeps the manager behind.
        until = now + min(2 * seconds, REST_SECONDS_MAX)
        while seconds >= TURN_SECONDS and now < until:
            due = min(now + seconds, until)
            await asyncio.sleep(due - now)
            self._turn_at = now = self._clock.monotonic()
            seconds = now - due - LATE_SECONDS_MAX

    async def _catch_up(self, watch: Watch) -> None:
        """Wait until all plans are committed, and take all events."""
        proposed, self._proposed = self._proposed, []
        began = self._clock.monotonic()
        for one in proposed:
            await one
        self._turn_at += self._clock.monotonic() - began
        self._take_all(watch)
        while self._usage is None:
            await self._start_over(watch)

    async def _kept_slots(self, service_id: ServiceID, watch: Watch) -> KeptSlots | None:
        """Return the slots of a large service with the tasks of the store's head; else None."""
        # As many turns as all tasks would take; tasks may change faster than they are looked at.
        turns = 2 * self._store.head().tasks.count("service_id", service_id) // COUNTED_MAX
        while _is_large(self._store.head(), service_id):
            await self._catch_up(watch)
            view = self._store.head()
            large = self._large.get(service_id)
            if large is None:
                task_ids = map(TaskID, view.tasks.find_ids("service_id", service_id))
                large = self._large[service_id] = _Large(KeptSlots(), dict.fromkeys(task_ids))
            # No event has told of these yet, and none will if their transactions fail.
            early = {
                row.id: None
                for change in self._store.uncommitted()
                if isinstance(row := change.new or change.old, Task)
                and row.service_id == service_id
            }
            limit = COUNTED_MAX if turns > 0 else None
            for task_id in (*islice(large.touched, limit), *early):
                large.slots.put(task_id, view.tasks.get(task_id))
                large.touched.pop(task_id, None)
            is_complete = not large.touched
            large.touched |= early
            state = state_of(view, service_id, ())
            if is_complete and (
                state.service is None
                or large.slots.divide(
                    state,
                    self._nodes_of(view),
                    mode_of(state.service.spec.mode),
                    history_limit=history_limit_of(view),
                    slots_max=limit,
                )
            ):
                return large.slots
            turns -= 1
            await self._take_turns()
        self._large.pop(service_id, None)
        return None

    async def _attempt(self, service_id: ServiceID, watch: Watch) -> None:
        """Run a pass. A bug that only one service meets keeps no other from its passes."""
        try:
            await self._step(service_id, watch)
        except Exception as error:
            if isinstance(error, SwarmError) and not isinstance(error, _REFUSED):
                raise  # The store takes no writes now, of any service.
            log.exception("pass_crashed", service_id=service_id)
            self._large.pop(service_id, None)
            self._wakes[service_id] = self._clock.wall() + CRASHED_SECONDS

    async def _step(self, service_id: ServiceID, watch: Watch) -> None:
        # First, since the pass may roll the service back.
        while has_former_contents(self._store.head(), service_id):
            await self._store.update_without_barrier(partial(renew_former, service_id=service_id))
        times = self._times()
        nodes = self._nodes_of(self._store.head())
        if has_due_run(self._store.head(), service_id, nodes, times.now):
            await self._store.update_without_barrier(
                partial(write_runs, service_id=service_id, nodes=nodes, now=times.now)
            )
        kept = await self._kept_slots(service_id, watch)
        self._short.pop(service_id, None)
        await self._pass(service_id, kept, watch)
        while kept is not None and kept.is_sweeping and service_id in self._store.head().services:
            await self._take_turns()
            kept = await self._kept_slots(service_id, watch)
            await self._pass(service_id, kept, watch)
        await self._prune_specs(service_id)

    async def _pass(self, service_id: ServiceID, kept: KeptSlots | None, watch: Watch) -> None:
        assert self._usage is not None
        began, times = self._clock.monotonic(), self._times()
        view = self._store.head()
        start_wait = find_start_wait(
            view, service_id, times.now, partial(self._heard.has, now=began)
        )
        update_wait = find_update_wait(view, service_id)
        self._dependents.set(service_id, join_names(start_wait, update_wait))
        nodes, addresses = self._nodes_of(view), AddressAllocator(view)
        service = view.services.get(service_id)
        window = self._follow_recovery(view, times.now)
        plan = step(
            state_of(view, service_id, None if kept is None else kept.tasks),
            nodes=nodes,
            usage=self._usage,
            history_limit=history_limit_of(view),
            now=times.now,
            rng=self._rng,
            addresses=partial(allocate_places, view, addresses),
            obstacle=start_wait,
            update_obstacle=update_wait,
            times=times,
            cluster_labels=view.cluster.spec.labels if view.cluster else {},
            residents=residents_in(view),
            kept=kept,
            pin=None if service is None else find_pin(view, service),
            view=view,
            queued=self._pacer.waiting,
            window=window,
            clients=None if service is None else read_outcome(self._traffic, service, began),
        )
        took = self._clock.monotonic() - began
        asked = (self._wakes.get(service_id), plan.wake_at, next_run(view, service_id))
        if wakes := [at for at in asked if at is not None]:
            self._wakes[service_id] = min(wakes)
        if plan.is_short:
            self._short[service_id] = took
        for part in split(plan):
            await self._take_turns()
            if not await self._propose(part, watch, nodes.down):
                log.debug("plan_dropped", service_id=service_id)
                self._dirty[service_id] = None
                return
            _log_plan(service_id, part)
        for network_id in sorted(addresses.growing):
            if await self._store.update_without_barrier(partial(grow, network_id=network_id)):
                log.info("network_gained_subnet", network_id=network_id)
        if plan.is_partial or addresses.growing:
            self._dirty[service_id] = None
        else:
            is_in_vain = kept is not None and not (plan.created or plan.updated or plan.deleted)
            self._rest(service_id, took * (VAIN_FACTOR if is_in_vain else 1))

    async def _propose(self, plan: ServicePlan, watch: Watch, down: frozenset[NodeID]) -> bool:
        """Propose a plan and count its tasks; tell whether it was still fit to be stored."""
        if len(self._proposed) >= PROPOSED_MAX:
            await self._catch_up(watch)
        assert self._usage is not None
        stored = self._store.update_without_barrier(partial(write, plan=plan, down=down))
        if stored.done():
            return stored.result()
        self._defer(stored)
        for old, new in (*plan.updated, *((None, task) for task in plan.created)):
            self._has_room |= self._usage.apply(old, new)
        return True

    def _defer(self, stored: asyncio.Future[Any]) -> None:
        """Let `_catch_up` wait for a transaction."""
        # All fail with the first, whose error `_catch_up` raises, or when the leadership ends.
        stored.add_done_callback(lambda done: done.cancelled() or done.exception())
        self._proposed.append(stored)

    def _rest(self, service_id: ServiceID, took: float) -> None:
        """Have a service rest after a pass that took so many seconds, unless that is little."""
        now = self._clock.monotonic()
        self._rests = {other: until for other, until in self._rests.items() if until > now}
        seconds = min(took * REST_FACTOR, REST_SECONDS_MAX)
        if seconds > REST_SECONDS_MIN:
            self._rests[service_id] = now + seconds

    def _times(self) -> Times:
        times = self._watch.read(self._clock.wall(), self._clock.monotonic())
        if times.known_since != self._known_since:
            self._known_since = times.known_since
            # The clock has just been set, so the times of all waits have changed.
            self._dirty |= dict.fromkeys(self._wakes)
        return times

    def _nodes_of(self, view: View) -> Nodes:
        """Return the nodes of a view, classified; computed again only after a node has changed."""
        if self._nodes is None or self._nodes[0] is not view.nodes:
            self._nodes = (view.nodes, Nodes(view.nodes))
        return self._nodes[1]

    async def _prune_specs(self, service_id: ServiceID) -> None:
        """Delete the versions of a service's spec that are not needed any more."""
        if unused_specs(self._store.head(), service_id):
            delete = partial(delete_unused_specs, service_id=service_id)
            if service_id in self._store.head().services:
                await self._store.update_without_barrier(delete)
            else:  # The services of a removed stack share one commit.
                self._defer(self._store.update_without_barrier(delete))


def _is_large(view: View, service_id: ServiceID) -> bool:
    if view.tasks.count("service_id", service_id) < KEPT_TASKS_MIN:
        return False
    service = view.services.get(service_id)
    return service is None or not is_job(service.spec.mode)


def _log_plan(service_id: ServiceID, plan: ServicePlan) -> None:
    # Bound once: for thousands of lines, finding the logger each time would take the longest.
    bound = log.bind(service_id=service_id)
    for task in plan.created:
        bound.info(
            "task_created",
            task_id=task.id,
            slot=task.slot,
            node_id=task.node_id,
            reason=task.status.err,
        )
    for old, new in plan.updated:
        if old.desired_state is not new.desired_state:
            bound.info(
                "task_desired_state_raised",
                task_id=new.id,
                service_id=new.service_id,
                desired_state=new.desired_state.name,
                reason=new.stop_reason or "",
            )


def _matters(event: Change) -> bool:
    """Tell whether a change of a node or of the cluster is one that may lead to another plan."""
    old, new = event.old, event.new
    if isinstance(old, Node) and isinstance(new, Node):
        return _traits(old) != _traits(new)
    if isinstance(old, Cluster) and isinstance(new, Cluster):
        limits = [cluster.spec.task_history_retention_limit for cluster in (old, new)]
        return limits[0] != limits[1] or old.spec.labels != new.spec.labels
    return True


def _traits(node: Node) -> tuple[object, ...]:
    """Return the properties of a node that decide whether tasks are placed or stay there."""
    state = (node.status.state, node.is_shutting_down, node.is_held, node.is_lost)
    return (
        node.spec,
        state,
        node.status.addr,
        msgspec.structs.replace(node.description, volumes_digest="", memory=None),
        node.role,
        node.collection,
        node.is_open,
        node.kept_volumes,
        node.unreachable,
        node.awaits_reboot,
    )

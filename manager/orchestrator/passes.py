"""One pass of the orchestrator over one service: find its waits, reconcile, move, place. Pure."""

from __future__ import annotations

import random
from collections.abc import Container, Mapping
from functools import partial

from msgspec.structs import replace

from manager.orchestrator.draft import Context, Draft, Waits
from manager.orchestrator.large.slot_cache import KeptSlots
from manager.orchestrator.modes import mode_of
from manager.orchestrator.nodes import Nodes
from manager.orchestrator.placement.scheduling import AddressSource, no_addresses, place_tasks
from manager.orchestrator.plan import ServicePlan, ServiceState
from manager.orchestrator.reconcile import reconcile
from manager.orchestrator.recovery.returns import Window
from manager.orchestrator.replacing.moving import move
from manager.orchestrator.times import Times
from manager.orchestrator.volumes.affinity import await_former_writers
from manager.orchestrator.volumes.replicated import find_former_pins
from manager.orchestrator.waits.dependencies import HEARD_SECONDS
from manager.orchestrator.waits.gates import find_gate
from manager.store import View
from manager.store.tasks.slots import is_wanted
from manager.store.volumes.locations import has_volumes
from manager.store.volumes.replicated.rows import VolumePin
from proto.ids import TaskID
from proto.objects import RetiringService
from proto.routing.outcomes import Outcome
from proto.services.waits import Wait
from scheduler import Residents, Usage

NO_LABELS: Mapping[str, str] = {}


def step(
    state: ServiceState,
    *,
    nodes: Nodes,
    usage: Usage,
    history_limit: int,
    now: float,
    rng: random.Random,
    addresses: AddressSource = no_addresses,
    obstacle: Wait | None = None,
    update_obstacle: Wait | None = None,
    cluster_labels: Mapping[str, str] = NO_LABELS,
    residents: Residents | None = None,
    is_thorough: bool = False,
    times: Times | None = None,
    kept: KeptSlots | None = None,
    pin: VolumePin | None = None,
    view: View | None = None,
    queued: Container[TaskID] = (),
    window: Window | None = None,
    clients: Outcome | None = None,
) -> ServicePlan:
    """Return all changes that one service needs.

    Args:
        state: the service with its tasks and spec versions, from one view of the store.
        nodes: all nodes of that view.
        usage: the resources that tasks take of each node. The caller adds the plan's tasks before
            the next pass.
        history_limit: how many tasks a slot keeps; below 0 all.
        now: seconds since the epoch.
        rng: draws IDs.
        addresses: allocates the addresses of a new task.
        obstacle: what the tasks wait for before they are placed or restarted.
        update_obstacle: what an update waits for before it begins.
        cluster_labels: those of the cluster, which has defaults for its services.
        residents: the tasks of all services on a node; None unless the cluster lets tasks take the
            room of less important ones.
        is_thorough: whether to look at each task; the plan is the same (see `quiet`).
        times: what is known about the clock; None if nobody has set it.
        kept: the tasks of a large service as earlier passes have divided them; the same plan.
        pin: what replicated or moving volumes demand of the tasks.
        view: the state that has the cluster's volumes.
        queued: the tasks of lost nodes whose turn to be replaced has not come.
        window: the time in which further nodes are expected to return, if it is now.
        clients: what the proxies have reported of the service's requests.
    """
    context = Context(pin=pin) if view is None else read_context(view, state, pin)
    context = replace(context, residents=residents, queued=queued, clients=clients)
    draft = Draft(
        state,
        nodes,
        rules=mode_of(state.service.spec.mode) if state.service is not None else None,
        history_limit=history_limit,
        now=now,
        rng=rng,
        is_thorough=is_thorough or bool(context.former_pins or (pin and pin.names)),
        times=times,
        cluster_labels=cluster_labels,
        kept=kept,
        is_retiring=context.retiring is not None,
        context=context,
    )
    decide(draft, usage, Waits(obstacle, update_obstacle), history_limit)
    place_tasks(draft, addresses, usage, window)
    return draft.plan()


def read_context(view: View, state: ServiceState, pin: VolumePin | None) -> Context:
    """Return what a pass reads from the store about more than its service."""
    return Context(
        view=view,
        pin=pin,
        former_pins=find_former_pins(view, state),
        retiring=view.table(RetiringService).get(state.service_id),
    )


def decide(draft: Draft, usage: Usage, waits: Waits, history_limit: int) -> None:
    """Do all of a pass but the placement, given what the service waits for of others."""
    view, service = draft.context.view, draft.service
    _add_waits(draft, waits, usage)
    locate = None
    if view is not None and _follows_bindings(draft, view):
        from manager.orchestrator.volumes import local  # noqa: PLC0415 -- only with volumes

        local.read_volumes(draft, view)
        locate = partial(local.locate_tasks, view=view)
    mode = None if service is None else mode_of(service.spec.mode)
    reconcile(draft, mode, history_limit=history_limit)
    move(draft, usage)
    if locate is not None:
        locate(draft)
    if view is not None:
        await_former_writers(draft, view)


def _add_waits(draft: Draft, waits: Waits, usage: Usage) -> None:
    """Give a pass its waits, with the gate, the hold of a retiring service, and those of pins."""
    context, draft.waits = draft.context, waits
    waits.gate = find_gate(draft, waits.update)
    if context.view is not None and context.retiring is not None:
        from manager.orchestrator.replacing.removed_services import hold_stops  # noqa: PLC0415 -- only then

        hold_stops(draft, context.view, context.retiring, usage)
    pin, former = context.pin, context.former_pins
    if former and any(is_wanted(task) and former.get(task.spec_version) for task in draft.tasks()):
        draft.wake(draft.now + HEARD_SECONDS)  # A change of a volume wakes only its present users.
    if pin is not None and pin.wait is not None:
        waits.start = waits.start or (None if former else pin.wait)
        waits.update = pin.wait if pin.is_update_held else waits.update


def _follows_bindings(draft: Draft, view: View) -> bool:
    if draft.service is None or draft.rules.is_bound_to_nodes:
        return False
    return any(has_volumes(view, spec) for spec in draft.state.specs.values())

"""Orders the nodes of a run, names the outages that it cannot avoid, and begins it. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from manager.control.references import find_node
from manager.reboots import addresses, tasks, volumes
from manager.reboots.state import get_run, name_node, store_run
from manager.store import Transaction, View
from manager.store.interruptions.successors import find_misfit, list_running
from manager.store.volumes.affinity import is_bound
from manager.store.volumes.replicated.rows import list_mounted
from manager.survival.names import Lookup, judge_hosts
from proto.errors import ConflictError, PreconditionError
from proto.ids import NodeID, ServiceID
from proto.levels import FEATURE_LEVEL
from proto.objects import Node, NodeAvailability, NodeRole, ReplicatedMode, Service
from proto.objects.reboots import RebootRun, RebootTurn
from proto.services.restarts import is_moved
from scheduler import eligible

QUORUM_MANAGERS_MIN = 3
"""With fewer managers, the reboot of one always costs the quorum."""


class Outage(NamedTuple):
    """Something that the reboot of a node interrupts.

    Attributes:
        subject: names it among all outages of a plan, whichever node causes it.
        down: the service, if it may have no task when the node reboots.
    """

    subject: str
    text: str
    down: ServiceID | None = None


class Plan(NamedTuple):
    """The nodes in their order with their outages, and those that are left out with the reason."""

    turns: list[tuple[Node, list[Outage]]]
    skipped: list[tuple[Node, str]]


def make_plan(
    view: View,
    refs: Sequence[str],
    leader: NodeID,
    lookups: Mapping[str, Lookup],
    *,
    if_needed: bool,
) -> Plan:
    """Plan the reboot of some nodes, or without `refs` of all. The leader comes last.

    Raises:
        NotFoundError: there is no such node.
        PreconditionError: a node that was named cannot reboot, or the quorum would be lost.
    """
    if view.feature_level < FEATURE_LEVEL:
        raise PreconditionError("cannot reboot nodes until all managers are upgraded")
    _refuse_second_run(view)
    chosen = {node.id: node for node in [find_node(view, ref) for ref in refs] or view.nodes}
    plan = Plan([], [])
    for node in sorted(chosen.values(), key=lambda n: (n.id == leader, n.role, n.name, n.id)):
        if if_needed and node.description.boot and not node.description.boot.need:
            continue
        if not (obstacle := _find_obstacle(node)):
            plan.turns.append((node, list(_list_outages(view, node, lookups))))
        elif refs:
            raise PreconditionError(f"cannot reboot node {node.name}: {obstacle}")
        else:
            plan.skipped.append((node, obstacle))
    return plan


def _refuse_second_run(view: View) -> None:
    if (run := get_run(view)) is not None and run.is_running:
        raise ConflictError(
            "a reboot is under way: follow it with swarm node reboot, or end it with --cancel"
        )


def _find_obstacle(node: Node) -> str:
    boot = node.description.boot
    if node.is_lost:
        return "it is down"
    if boot is None:
        return "its swarmd is too old; upgrade it"
    if not boot.is_rebootable:
        return "its swarmd is not run by systemd; drain it, and reboot it by hand"
    if node.spec.availability is NodeAvailability.PAUSE:
        return "it is paused, so its tasks would not start again; activate or drain it"
    return ""


def _list_outages(view: View, node: Node, lookups: Mapping[str, Lookup]) -> Iterator[Outage]:
    if node.role is NodeRole.MANAGER:
        yield from _list_manager_outages(view, node)
    is_routing = addresses.has_proxy(view, node) and view.services.count("routed", True)
    is_publishing = any(service.endpoint.ports for service in view.services)
    if (is_routing or is_publishing) and not addresses.can_withdraw(view, node):
        text = "clients that use its address get no answer: Swarm cannot withdraw it from DNS"
        yield Outage("address", text)
    else:
        for reason in judge_hosts(view, sorted(lookups), {node.id}, lookups).reasons:
            yield Outage("address", f"{reason.text}, and Swarm cannot change that")
    moving = {
        service.id
        for group in volumes.list_owned(view, node)
        if volumes.can_move(view, group, node)
        for service in group.services
    }
    for service in tasks.list_services(view, node):
        name = service.spec.name
        if service.id in moving and is_moved(service.spec.task.restart):
            yield Outage(f"move/{name}", f"service {name} restarts each time its volume moves")
        elif fate := _predict_fate(view, service, node):
            yield Outage(f"service/{name}", f"service {name} {fate}", service.id)


def _list_manager_outages(view: View, node: Node) -> Iterator[Outage]:
    managers = [other for other in view.nodes if other.role is NodeRole.MANAGER]
    lost = sorted(other.name for other in managers if other.is_lost)
    if len(managers) < QUORUM_MANAGERS_MIN:
        text = "the cluster has no quorum: no task is replaced, and replicated volumes may stop"
        yield Outage("quorum", text)
    elif 2 * (len(managers) - len(lost) - 1) <= len(managers):
        raise PreconditionError(
            f"cannot reboot manager {node.name}: the others have no quorum while "
            f"{', '.join(lost)} is down; start or demote that first"
        )
    if view.require_cluster().unlock_key:
        yield Outage("unlock", "it is locked after its boot, until you run swarm unlock on it")


def _predict_fate(view: View, service: Service, node: Node) -> str:
    """Say how a service is interrupted; "" if it keeps a task."""
    spec, running = service.spec, list_running(view, [service])
    others = [other for other in view.nodes if other.id != node.id]
    is_alone = not tasks.runs_elsewhere(view, service, node)
    if not is_moved(spec.task.restart):
        return "loses its tasks there for good: its restart condition is none"
    if list_mounted(view, spec.task):
        return "is down until the node is back: its replicated volume cannot move"
    if is_bound(spec.task):
        return "is down until the node is back: it has a local volume" * is_alone
    fits = any(not find_misfit(view, running[:1], other) for other in others)
    if not isinstance(spec.mode, ReplicatedMode) or not fits:
        return "is down until the node is back: no other node can run it" * is_alone
    # With only one other node, all replicas are there when its turn comes.
    if not tasks.moves_first(service) and (is_alone or len(eligible(spec.task, others)) == 1):
        return "stops before it starts elsewhere: two of its tasks must not overlap"
    return ""


def begin_run(tx: Transaction, plan: Plan, accepted: Collection[str]) -> None:
    """Store the run of a plan, whose outages a person has `accepted` by their subjects.

    Raises:
        ConflictError: another run is under way, or an outage was not accepted.
    """
    _refuse_second_run(tx)
    for node, outages in plan.turns:
        for outage in (outage for outage in outages if outage.subject not in accepted):
            raise ConflictError(
                f"no node was rebooted, since this outage ({outage.subject}) was not accepted: "
                f"with {name_node(tx, node.id)}, {outage.text}"
            )
    boots = ((node.id, node.description.boot) for node, _ in plan.turns)
    down = {outage.down for _, outages in plan.turns for outage in outages if outage.down}
    run = RebootRun(
        started_at=tx.now,
        turns=tuple(RebootTurn(node_id, boot.id) for node_id, boot in boots if boot),
        accepted=tuple(sorted(down)),
        absent=tuple(sorted(node.id for node in tx.nodes if node.is_lost)),
        names=addresses.list_kept_names(tx),
        since=tx.now,
    )
    store_run(tx, run)

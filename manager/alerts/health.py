"""Finds the services that may have a problem, and the nodes to which it is due."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from manager.dispatcher.networking.mesh import is_known_serving
from manager.health.judge import judge_replica
from manager.proxy.reach import obstacle
from manager.proxy.table import claims_of, proxy_settings
from manager.store import View
from manager.store.tasks.slots import Slot, is_wanted, number_of, slot_of
from manager.store.tasks.spec_versions import is_up_to_date
from proto.ids import NodeID, ServiceID
from proto.objects import (
    Node,
    NodeAvailability,
    NodeState,
    ReplicatedMode,
    RestartCondition,
    RetiringService,
    Service,
    Task,
    is_job,
)
from proto.routing.routes import Route, read_routes
from proto.services.choices import is_stopped
from proto.states import TaskState

FAILED_STATES = frozenset({TaskState.FAILED, TaskState.REJECTED})
_REPORT_SECONDS = 5.0


def is_away(node: Node) -> bool:
    """Tell whether a node is down or disconnected."""
    return node.status.state in {NodeState.DOWN, NodeState.DISCONNECTED}


def is_in_maintenance(node: Node) -> bool:
    """Tell whether a node is drained or being rebooted, or has announced its departure."""
    if node.spec.availability is NodeAvailability.DRAIN or node.reboot is not None:
        return True
    if node.status.state is NodeState.DOWN:
        return node.status.departure is not None
    return node.absence is not None and node.absence.departure is not None


def is_stopped_on_purpose(service: Service) -> bool:
    """Tell whether a user has stopped a service, or scaled it to 0."""
    mode = service.spec.mode
    return (
        not mode.replicas if isinstance(mode, ReplicatedMode) else is_stopped(service.spec.labels)
    )


def has_served(task: Task) -> bool:
    """Tell whether a task with closed ports had opened them; its row changes each time."""
    return 0 < task.status.running_at < task.updated_at - _REPORT_SECONDS


def find_current(tasks: Sequence[Task]) -> Task:
    """Return the task that a slot relies on; during a start-first update that is the old one."""
    return next(filter(is_wanted, tasks), tasks[-1])


class Health(NamedTuple):
    """A service with a task that does not simply run.

    Attributes:
        slots: the tasks of each slot, oldest first.
        lacking: the slots that have no task that serves, and should have one.
        causes: for those of them that were on nodes which are away or drained, these nodes.
        failed: its failed tasks, without those of a version that was replaced.
        dark_routes: its routes that no task serves.
        has_predecessor: whether a service that a deployment has removed still serves its routes.
    """

    service: Service
    slots: Mapping[Slot, list[Task]]
    lacking: tuple[Slot, ...]
    causes: Mapping[Slot, list[Node]]
    failed: list[Task]
    dark_routes: tuple[str, ...]
    has_predecessor: bool = False

    @property
    def absent_nodes(self) -> list[Node]:
        """The nodes of all `causes`."""
        return list({node.id: node for nodes in self.causes.values() for node in nodes}.values())

    @property
    def is_updating(self) -> bool:
        """Whether its tasks are being replaced."""
        status = self.service.update_status
        return status is not None and status.state.is_active

    @property
    def is_site_down(self) -> bool:
        """Whether a route has lost its tasks; a new one has had no visitors."""
        tasks = (task for slot in self.lacking for task in self.slots[slot])
        return bool(self.dark_routes) and any(task.status.running_at for task in tasks)

    def is_down(self, now: float) -> bool:
        """Tell whether no task serves, apart from the moments between crashes."""
        return bool(self.dark_routes) or (
            bool(self.slots)
            and not self.has_predecessor
            and all(
                slot in self.lacking or _is_between_crashes(self.service, tasks, now)
                for slot, tasks in self.slots.items()
            )
        )


def _is_between_crashes(service: Service, tasks: Sequence[Task], now: float) -> bool:
    """One task that has run for long before it crashed is no sign that the next one will."""
    replica = judge_replica(service, tasks[: tasks.index(find_current(tasks)) + 1], now)
    has_failed_soon = replica.newest.attempts is not None and replica.newest.attempts.failures > 0
    return is_wanted(replica.newest) and replica.failures > (not has_failed_soon)


def find_unhealthy(view: View) -> list[Health]:
    """Describe the services that need a closer look; a healthy one costs a glance at each task."""
    absent = {node.id: node for node in view.nodes if is_away(node) or is_in_maintenance(node)}
    ids = {task.service_id for task in view.tasks if _is_suspect(task, absent)}
    ids.update(service.id for service in view.services if _has_abandoned_task(view, service))
    services = filter(None, map(view.services.get, sorted(ids)))
    return [_assess_service(view, service, absent) for service in services if not service.run_of]


def _has_abandoned_task(view: View, service: Service) -> bool:
    return service.spec.task.restart.condition is RestartCondition.NONE and any(
        _is_abandoned(service, task) for task in view.tasks.find("service_id", service.id)
    )


def _is_abandoned(service: Service, task: Task) -> bool:
    """Tell whether a replica was stopped, as with its node, and its policy allows no other."""
    return (
        task.status.state in {TaskState.SHUTDOWN, TaskState.ORPHANED}
        and service.spec.task.restart.condition is RestartCondition.NONE
        and isinstance(service.spec.mode, ReplicatedMode)
        and not service.is_one_off
    )


def _is_suspect(task: Task, absent: Mapping[NodeID, Node]) -> bool:
    status = task.status
    if task.node_id in absent or status.state in FAILED_STATES:
        return True
    if task.desired_state > TaskState.RUNNING:
        was_restarted = task.attempts is not None and task.attempts.restarts > 0
        return was_restarted and status.state is TaskState.COMPLETE
    has_failed_before = task.attempts is not None and task.attempts.failures > 0
    return status.state is not TaskState.RUNNING or has_failed_before or bool(status.closed_ports)


def _assess_service(view: View, service: Service, absent: Mapping[NodeID, Node]) -> Health:
    slots: dict[Slot, list[Task]] = {}
    for task in sorted(view.tasks.find("service_id", service.id), key=number_of):
        if task.desired_state is not TaskState.REMOVE:
            slots.setdefault(slot_of(task), []).append(task)
    lacking = tuple(
        slot
        for slot, tasks in sorted(slots.items())
        if not any(_is_well(view, task) for task in tasks)
        and _is_needed(view, service, find_current(tasks), absent)
    )
    causes = {}
    for slot in lacking:
        # Once a task has served elsewhere, the node of the one before it explains nothing.
        current = find_current(slots[slot])
        recent = [current] if has_served(current) else slots[slot][-2:]
        places = {node_id for task in recent for node_id in (task.node_id, task.home)}
        if nodes := [absent[node_id] for node_id in sorted(places & absent.keys())]:
            causes[slot] = nodes
    failed = [
        task
        for tasks in slots.values()
        for task in tasks
        if task.status.state in FAILED_STATES and is_up_to_date(view, task)
    ]
    dark_routes = _find_dark_routes(view, service) if lacking else ()
    inherited = _list_inherited_routes(view, service)
    dark_routes = tuple(name for name in dark_routes if name not in inherited)
    return Health(service, slots, lacking, causes, failed, dark_routes, bool(inherited))


def _list_inherited_routes(view: View, service: Service) -> set[str]:
    return {
        route.name
        for row in view.table(RetiringService)
        for route in read_routes(row.spec.labels)[0]
        if service.id in view.services.find_ids("route", route.name)
        and _is_served(view, route, [row.id])
    }


def _is_needed(view: View, service: Service, newest: Task, absent: Mapping[NodeID, Node]) -> bool:
    """Tell whether a slot should have a task, unlike one that is done or was scaled away."""
    if is_wanted(newest):
        return newest.status.state is not TaskState.COMPLETE
    is_kept = not is_job(service.spec.mode) and not is_stopped_on_purpose(service)
    is_lost = newest.status.state in FAILED_STATES or (
        newest.node_id in absent and newest.status.state is not TaskState.COMPLETE
    )
    return is_kept and (is_lost or _is_abandoned(service, newest)) and is_up_to_date(view, newest)


def _is_well(view: View, task: Task) -> bool:
    return is_known_serving(view, task) and not task.status.closed_ports


def _find_dark_routes(view: View, service: Service) -> tuple[str, ...]:
    if proxy_settings(view) is None:
        return ()
    claims = claims_of(view, service.id, service.spec)
    routes = (claim.route for claim in claims if claim.route is not None and not claim.error)
    return tuple(
        route.name
        for route in routes
        if not route.options.redirect and route.weight != 0 and not _has_server(view, route.name)
    )


def _has_server(view: View, name: str) -> bool:
    """Tell whether a service that has a share of a route's requests serves it, on its own port."""
    return any(
        _is_served(view, route, [service.id])
        for service in view.services.find("route", name)
        for route in read_routes(service.spec.labels)[0]
        if route.name == name and route.weight != 0
    )


def _is_served(view: View, route: Route, service_ids: Iterable[str]) -> bool:
    return any(
        is_known_serving(view, task)
        and not obstacle(task)
        and route.port not in task.status.closed_ports
        for service_id in service_ids
        for task in view.tasks.find("service_id", ServiceID(service_id))
    )

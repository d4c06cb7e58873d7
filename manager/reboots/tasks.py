"""What a reboot means for the tasks of a node. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from manager.control.services.rebalance import begun, obstacle_of
from manager.store import Transaction, View
from manager.store.interruptions.successors import list_running
from manager.store.services.overlap import may_evict_first
from manager.store.tasks.slots import is_wanted, slot_of
from proto.ids import ServiceID
from proto.objects import Node, ReplicatedMode, Service, Task, is_job
from proto.services.choices import AUTO_REBALANCE, is_stopped
from proto.services.restarts import is_moved
from proto.states import TaskState
from scheduler import eligible


def _list_present(view: View, node: Node) -> list[Task]:
    tasks = view.tasks.find("node_id", node.id)
    return [task for task in tasks if task.status.state is TaskState.RUNNING]


def _list_owners(view: View, tasks: Collection[Task]) -> list[Service]:
    services = filter(None, map(view.services.get, {task.service_id for task in tasks}))
    return sorted(services, key=lambda service: service.spec.name)


def _is_finite(service: Service) -> bool:
    return service.is_one_off or is_job(service.spec.mode)


def list_services(view: View, node: Node) -> list[Service]:
    """Return the services that run on a node and are meant to go on, by name."""
    wanted = [task for task in _list_present(view, node) if is_wanted(task)]
    return [service for service in _list_owners(view, wanted) if not _is_finite(service)]


def moves_first(service: Service) -> bool:
    """Tell whether the orchestrator starts a service's tasks elsewhere before the reboot."""
    return may_evict_first(service.spec, is_rollback=False) and is_moved(service.spec.task.restart)


def runs_elsewhere(view: View, service: Service, node: Node) -> bool:
    """Tell whether another node runs a task of a service."""
    return any(task.node_id != node.id for task in list_running(view, [service]))


def count_replicas(view: View, node: Node) -> dict[ServiceID, int]:
    """Return how many tasks run of each service of a node that would get new ones."""
    services = (s for s in list_services(view, node) if is_moved(s.spec.task.restart))
    return {service.id: _count_running(view, service) for service in services}


def _count_running(view: View, service: Service) -> int:
    return len({slot_of(task) for task in list_running(view, [service])})


def _explain(view: View, service: Service) -> str:
    """Return the newest complaint of a task that does not run, as the end of a sentence."""
    tasks = [task for task in view.tasks.find("service_id", service.id) if task.status.err]
    newest = max(tasks, key=lambda task: (task.created_at, task.id), default=None)
    return "" if newest is None else f" (see swarm service ps {service.spec.name})"


def list_updates(view: View, node: Node) -> Iterator[str]:
    """Yield the updates that involve a node."""
    for service in list_services(view, node):
        if service.update_status is not None and service.update_status.state.is_active:
            yield f"service {service.spec.name} is being updated"


def list_unmoved(view: View, node: Node, accepted: Collection[ServiceID]) -> Iterator[str]:
    """Yield why the tasks of a node that leaves do not allow its reboot yet."""
    present = _list_present(view, node)
    for service in _list_owners(view, present):
        if _is_finite(service):
            yield f"job {service.spec.name} is running there"
    for service in _list_owners(view, [task for task in present if not is_wanted(task)]):
        yield f"a task of service {service.spec.name} is stopping"
    for service in list_services(view, node):
        name = service.spec.name
        if moves_first(service) and not _lacks_room(view, service):
            yield f"service {name} is moving{_explain(view, service)}"
        elif service.id not in accepted and not runs_elsewhere(view, service, node):
            yield f"service {name} runs on no other node{_explain(view, service)}"


def _lacks_room(view: View, service: Service) -> bool:
    return any(
        is_wanted(task) and task.status.state < TaskState.ASSIGNED and task.status.err
        for task in view.tasks.find("service_id", service.id)
    )


def list_missing(view: View, replicas: Mapping[ServiceID, int]) -> Iterator[str]:
    """Yield the services that have fewer tasks than before, unless a user wants that."""
    for service in filter(None, map(view.services.get, sorted(replicas))):
        spec = service.spec
        if isinstance(spec.mode, ReplicatedMode):
            wanted = spec.mode.replicas
        else:
            wanted = 0 if is_stopped(spec.labels) else len(eligible(spec.task, view.nodes))
        if _count_running(view, service) < min(wanted, replicas[service.id]):
            yield f"service {spec.name} lacks a task{_explain(view, service)}"


def spread_again(tx: Transaction, service_id: ServiceID, since: float) -> None:
    """Rebalance a service with several replicas, if one of them has moved since a time."""
    service = tx.services.get(service_id)
    if service is None or AUTO_REBALANCE.of(service.spec.labels) != "true":
        return
    running = list_running(tx, [service])
    has_moved = len(running) > 1 and any(task.created_at >= since for task in running)
    if has_moved and moves_first(service) and not obstacle_of(tx, service):
        tx.update(begun(service, moves=len(running)))

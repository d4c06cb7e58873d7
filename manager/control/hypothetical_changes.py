"""Makes the changes that a user only wonders about, on a copy of the state. Pure.

The rules and the errors are those of the real operations.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

import msgspec

from manager.control.references import find_node, find_service
from manager.control.services.control import write_update
from manager.control.specs.service_changes import updated
from manager.control.specs.validation import check_service_spec
from manager.store import Transaction, View
from proto.errors import InvalidError
from proto.ids import NodeID
from proto.objects import (
    NodeAvailability,
    NodeRole,
    NodeState,
    ReplicatedJobMode,
    ReplicatedMode,
    Service,
    ServiceSpec,
)


class Supposition(msgspec.Struct, frozen=True, kw_only=True):
    """What a user wonders about; nodes and services by their IDs or names.

    Attributes:
        killed: nodes that die.
        drained: nodes that are drained.
        scaled: services with other numbers of replicas.
        images: services with other images.
    """

    killed: tuple[str, ...] = ()
    drained: tuple[str, ...] = ()
    scaled: Mapping[str, int] = {}
    images: Mapping[str, str] = {}


def supposed(view: View, what: Supposition, *, now: float) -> tuple[View, tuple[NodeID, ...]]:
    """Return the state after the changes of users, and the nodes that die then.

    Raises:
        SwarmError: one of the errors of the real operations.
    """
    tx = Transaction(view, now)
    killed = tuple(find_node(tx, ref).id for ref in what.killed)
    for ref in what.drained:
        node = find_node(tx, ref)
        spec = msgspec.structs.replace(node.spec, availability=NodeAvailability.DRAIN)
        tx.update(msgspec.structs.replace(node, spec=spec), is_asked_for=True)
    for ref, replicas in what.scaled.items():
        service = find_service(tx, ref)
        _change(tx, service, _scaled(service, replicas))
    for ref, image in what.images.items():
        service = find_service(tx, ref)
        container = msgspec.structs.replace(service.spec.task.container, image=image)
        task = msgspec.structs.replace(service.spec.task, container=container)
        _change(tx, service, msgspec.structs.replace(service.spec, task=task))
    return tx.to_view(), killed


def keeps_quorum(view: View, killed: Collection[NodeID]) -> bool:
    """Tell whether enough managers are left to decide anything."""
    managers = [node for node in view.nodes if node.role is NodeRole.MANAGER]
    left = [n for n in managers if n.id not in killed and n.status.state is not NodeState.DOWN]
    return all(node.id not in killed for node in managers) or len(left) > len(managers) // 2


def _scaled(service: Service, replicas: int) -> ServiceSpec:
    match service.spec.mode:
        case ReplicatedMode():
            mode: ReplicatedMode | ReplicatedJobMode = ReplicatedMode(replicas=replicas)
        case ReplicatedJobMode() as job:
            mode = msgspec.structs.replace(job, total_completions=replicas)
        case _:
            raise InvalidError(f"service {service.spec.name} is global and cannot be scaled")
    return msgspec.structs.replace(service.spec, mode=mode)


def _change(tx: Transaction, service: Service, spec: ServiceSpec) -> None:
    check_service_spec(spec, service.spec)
    write_update(tx, updated(tx, service, spec, version=tx.version))

"""Lets the services of a stack roll back although they have each other's former ports. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from manager.store.transaction import Transaction
from proto.objects import Service, ServiceSpec, UpdateCause, UpdateState
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.causes import read_update_cause


def unblock_rollbacks(tx: Transaction, failed: Service, restored: ServiceSpec) -> None:
    """Resume the rollbacks that wait for a port which a failed service is about to give up.

    Those that wait for a port also give up the ports which that service needs back.
    """
    needed = _list_ports(restored)
    freed = _list_ports(failed.spec) - needed
    for other in list(tx.services.find("stack", failed.spec.labels.get(NAMESPACE_LABEL, ""))):
        status, previous = other.update_status, other.previous_spec
        if other.id == failed.id or status is None or previous is None:
            continue
        if (
            status.state is UpdateState.PAUSED
            and read_update_cause(status) is UpdateCause.PORT_TAKEN
        ):
            given = needed - _list_ports(previous)
            ports = (p for p in other.endpoint.ports if (p.protocol, p.published_port) not in given)
            if freed & _list_ports(previous):
                failure = status.failure or "its new tasks failed"
                status = replace(status, state=UpdateState.UPDATING, failure=failure)
            endpoint = replace(other.endpoint, ports=tuple(ports))
            tx.update(replace(other, endpoint=endpoint, update_status=status))


def _list_ports(spec: ServiceSpec) -> set[tuple[str, int]]:
    ports = spec.endpoint.ports if spec.endpoint else ()
    return {(port.protocol, port.published_port) for port in ports if port.published_port}

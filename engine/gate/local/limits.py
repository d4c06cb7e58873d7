"""Keeps standalone containers within quotas, and off the ports of other collections' services."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from engine.interfaces.backend import ContainerBackend
from manager.access.places import collection_of_service
from manager.access.quotas import Allowance, Usage, allowances_of, check_allowances, usage_of_tasks
from manager.store import View
from manager.store.tables import MANY_PORTS
from proto.access.collections import ROOT, is_within
from proto.errors import ConflictError
from proto.objects import StandaloneSpec
from worker.standalone.planning import ports_of

_PERIOD_DEFAULT = 100_000
_NANO = 10**9

Port = tuple[str, int]
"""A protocol and a number."""


def usage_of_container(spec: StandaloneSpec) -> Usage:
    """Return what a container counts for in quotas, whether it runs or not."""
    host = spec.host
    by_quota = max(host.cpu_quota, 0) * _NANO // (host.cpu_period or _PERIOD_DEFAULT)
    return usage_of_tasks(1, host.nano_cpus or by_quota, host.memory, len(ports_of(spec)))


def check_quota(
    backend: ContainerBackend,
    collection: str,
    spec: StandaloneSpec,
    container_id: str = "",
    allowances: Iterable[Allowance] | None = None,
) -> None:
    """Reject a new container, or the new settings of the one with an ID.

    Without `allowances`, the quotas are those in this manager's state.

    Raises:
        DeniedError: a quota would be exceeded.
    """
    containers = backend.standalone.summaries()
    own = (c.spec for c in containers if c.id == container_id and c.spec)
    former = next(map(usage_of_container, own), Usage())
    others = (
        (c.collection, usage_of_container(c.spec))
        for c in containers
        if c.id != container_id and c.spec
    )
    if allowances is None:
        allowances = allowances_of(backend.control().view(), collection)
    check_allowances(allowances, collection, usage_of_container(spec), former, others)


def foreign_ports(view: View, collection: str, ports: Collection[Port]) -> list[Port]:
    """Return those of some ports that a service outside a collection publishes, sorted."""
    if collection == ROOT or not ports:
        return []
    keys = (
        key for key in view.services.keys("published_port") if key in ports or key == MANY_PORTS
    )
    services = {row.id: row for key in keys for row in view.services.find("published_port", key)}
    return sorted(
        {
            key
            for service in services.values()
            if not is_within(collection_of_service(service), collection)
            for port in service.endpoint.ports
            if (key := (port.protocol, port.published_port)) in ports
        }
    )


def check_ports(view: View, collection: str, spec: StandaloneSpec) -> None:
    """Reject a container that could get a port of another collection's service, at any address.

    Raises:
        ConflictError: it says only that the port is taken.
    """
    _refuse(foreign_ports(view, collection, _wanted_ports(spec)))


def check_listed_ports(
    published: Iterable[tuple[str, int, str]], collection: str, spec: StandaloneSpec
) -> None:
    """Do what `check_ports` does, given the protocol, number and collection of services' ports."""
    foreign = {(kind, number) for kind, number, at in published if not is_within(at, collection)}
    _refuse(sorted(foreign & _wanted_ports(spec)))


def _wanted_ports(spec: StandaloneSpec) -> set[Port]:
    wanted: set[Port] = set()
    reached: dict[str, int] = {}
    # Each number is added once, however many ranges overlap.
    for port in sorted(ports_of(spec), key=lambda port: port.numbers.start):
        first = max(port.numbers.start, reached.get(port.protocol, 0))
        wanted.update((port.protocol, number) for number in range(first, port.numbers.stop))
        reached[port.protocol] = max(first, port.numbers.stop)
    return wanted


def _refuse(taken: Iterable[Port]) -> None:
    for protocol, number in taken:
        raise ConflictError(f"port {number}/{protocol} is already allocated: publish another port")

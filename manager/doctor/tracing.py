"""Lets nodes follow a connection from a service's containers. Works on the leader."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

import msgspec

from manager.doctor.findings import Finding
from manager.doctor.hops import Holder, Hop, Trip, has_broken_tunnel, hops_of
from manager.store import View
from proto.errors import ConflictError, NotLeaderError, SwarmError
from proto.ids import NetworkID, NodeID, container_id_of, new_id
from proto.networking.examination import (
    Examination,
    ExaminationResult,
    ListenersExamination,
    ProgramPort,
    ProgramPorts,
    TraceExamination,
    TraceReport,
)
from proto.objects import OVERLAY, AttachedContainer, Network, NetworkAddresses, Service, Task
from proto.parsing.names import task_name
from proto.states import TaskState

ANSWER_SECONDS_MAX = 10.0
"""How long a node may take: it waits for answers up to 7 s itself."""

TASKS_MAX = 10
"""From how many tasks a connection is followed at most, each on another node."""


class Walk(msgspec.Struct, frozen=True):
    """The way of a connection from one task, which runs on the node with this host name."""

    task: str
    node: str
    hops: Sequence[Hop]


class Tracer:
    """Follows connections."""

    def __init__(
        self,
        view: Callable[[], View],
        examine: Callable[[NodeID, Examination], Awaitable[ExaminationResult]],
        test: Callable[[Sequence[Network]], Awaitable[Sequence[Finding]]],
        rng: random.Random,
    ) -> None:
        """Keep what it needs.

        Args:
            view: returns the cluster's state.
            examine: lets a node examine something.
            test: finds out what is wrong between the nodes of networks.
            rng: draws the IDs of examinations.
        """
        self._view = view
        self._examine = examine
        self._test = test
        self._rng = rng

    async def trace(self, service: Service, host: str, port: int) -> list[Walk]:
        """Follow a TCP connection from a service: from one of its tasks on each node.

        Raises:
            ConflictError: the service is on no overlay network, or has no running task.
            NotLeaderError: another manager leads.
        """
        view = self._view()
        name = service.spec.name
        networks = _networks_of(view, service)
        if not networks:
            raise ConflictError(
                f"service {name} is not on an overlay network: attach it with swarm service "
                f"update --network-add NETWORK {name}"
            )
        tasks = clients(view.tasks.find("service_id", service.id))
        if not tasks:
            raise ConflictError(
                f"service {name} has no running task that could connect to {host}: see swarm "
                f"service ps {name}"
            )
        trip = _trip(view, service, host, port, networks)
        trips = [
            msgspec.structs.replace(trip, node=_host_name(view, task.node_id)) for task in tasks
        ]
        answers = await asyncio.gather(*(self._ask(task, host, port) for task in tasks))
        broken = {
            answer.network_id
            for trip, answer in zip(trips, answers, strict=True)
            if isinstance(answer, TraceReport) and has_broken_tunnel(trip, answer)
        }
        to_test = [one for one in networks if one.id in broken]
        findings = await self._test(to_test) if to_test else ()
        ports = await self._ports(holders_of_refusals(trip, answers))
        walks = [
            Walk(
                task_name(name, task.slot, trip.node),
                trip.node,
                hops_of(trip, answer, findings, ports)
                if isinstance(answer, TraceReport)
                else [Hop("node", False, answer, f"See the log of swarmd on {trip.node}.")],
            )
            for task, trip, answer in zip(tasks, trips, answers, strict=True)
        ]
        return sorted(walks, key=lambda walk: walk.node)

    async def _ports(self, holders: Mapping[str, Holder]) -> dict[str, Sequence[ProgramPort]]:
        """Ask where the programs of containers listen; those that cannot tell are left out."""

        async def ask(holder: Holder) -> Sequence[ProgramPort] | None:
            try:
                async with asyncio.timeout(ANSWER_SECONDS_MAX):
                    request = ListenersExamination(holder.container_id)
                    found = await self._examine(holder.node_id, request)
            except NotLeaderError:
                raise
            except TimeoutError, SwarmError:
                return None  # The refused connection is told all the same.
            assert isinstance(found, ProgramPorts)
            return found.listeners

        found = await asyncio.gather(*map(ask, holders.values()))
        return {
            address: one for address, one in zip(holders, found, strict=True) if one is not None
        }

    async def _ask(self, task: Task, host: str, port: int) -> TraceReport | str:
        """Return what the task's node reports, or why it does not."""
        examination = TraceExamination(
            id=new_id(self._rng), container_id=container_id_of(task.id), host=host, port=port
        )
        try:
            async with asyncio.timeout(ANSWER_SECONDS_MAX):
                report = await self._examine(task.node_id, examination)
        except NotLeaderError:
            raise
        except TimeoutError:
            return f"The node did not respond within {ANSWER_SECONDS_MAX:.0f} s."
        except SwarmError as error:
            return f"The node could not trace the connection: {error.message}."
        assert isinstance(report, TraceReport)
        return report


def clients(tasks: Iterable[Task]) -> list[Task]:
    """Choose running tasks, one on each node, in the order of their slots."""
    chosen: dict[NodeID, Task] = {}
    for task in sorted(tasks, key=lambda one: (one.slot, one.id)):
        if task.status.state is TaskState.RUNNING is task.desired_state:
            chosen.setdefault(task.node_id, task)
    return list(chosen.values())[:TASKS_MAX]


def holders_of_refusals(trip: Trip, answers: Iterable[TraceReport | str]) -> dict[str, Holder]:
    """Return the containers that have refused a connection, by address."""
    refused = {
        one.address
        for answer in answers
        if isinstance(answer, TraceReport)
        for one in answer.containers
        if one.connection == "refused"
    }
    return {address: trip.holders[address] for address in sorted(refused & trip.holders.keys())}


def holders_on(view: View, networks: Iterable[Network]) -> dict[str, Holder]:
    """Return who has an address on networks."""
    found: dict[str, Holder] = {}
    for key in [(network.id, "") for network in networks]:
        for service in view.services.find("address", key):
            found |= _held(key[0], service.endpoint.virtual, Holder(service.spec.name))
        for task in view.tasks.find("address", key):
            row = view.services.get(task.service_id)
            node = _host_name(view, task.node_id)
            name = task_name(task.service_id if row is None else row.spec.name, task.slot, node)
            holder = Holder(name, node, task.node_id, container_id_of(task.id))
            found |= _held(key[0], task.networks, holder)
        for node_row in view.nodes.find("address", key):
            for one in node_row.attachments:
                name = next(iter(one.request.names), one.request.container_id[:12])
                node = _host_name(view, node_row.id)
                holder = Holder(name, node, node_row.id, one.request.container_id)
                found |= _held(key[0], [one], holder)
    return found


def _held(
    network_id: NetworkID, places: Iterable[NetworkAddresses | AttachedContainer], holder: Holder
) -> dict[str, Holder]:
    return {
        address.partition("/")[0]: holder
        for place in places
        if place.network_id == network_id
        for address in place.addresses
    }


def _networks_of(view: View, service: Service) -> list[Network]:
    """Return the overlay networks of a service's tasks."""
    targets = [view.networks.get(NetworkID(one.target)) for one in service.spec.task.networks]
    return [one for one in targets if one is not None and one.spec.driver == OVERLAY]


def _names_on(view: View, networks: Iterable[Network]) -> frozenset[str]:
    """Return the names of services on networks, and those of their tasks together."""
    found = set()
    for network in networks:
        for service in view.services.find("network", network.id):
            for one in service.spec.task.networks:
                if one.target == network.id:
                    found |= {service.spec.name.lower(), *map(str.lower, one.aliases)}
    return frozenset(found | {f"tasks.{name}" for name in found})


def _host_name(view: View, node_id: NodeID) -> str:
    node = view.nodes.get(node_id)
    return (node.name if node is not None else "") or node_id


def _trip(view: View, service: Service, host: str, port: int, networks: Iterable[Network]) -> Trip:
    """Return what is known of a connection, whichever node it begins on."""
    namesake = next(iter(view.services.find("name", host.removeprefix("tasks.").lower())), None)
    return Trip(
        service=service.spec.name,
        host=host,
        port=port,
        holders=holders_on(view, networks),
        names=_names_on(view, networks),
        namesake=None
        if namesake is None
        else tuple(one.spec.name for one in _networks_of(view, namesake)),
    )

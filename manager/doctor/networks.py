"""Lets the nodes of overlay networks test these, and says what is wrong. Works on the leader."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

import msgspec

from manager.doctor.addresses import describe_node
from manager.doctor.findings import (
    ExaminedNetwork,
    Finding,
    Sizes,
    findings_of,
    lossy_ways,
)
from manager.doctor.sizes import ROUNDS_MAX, Direction, SizeSearch
from manager.doctor.tracing import Tracer
from manager.store import View
from proto.clock import Clock
from proto.errors import NotLeaderError, SwarmError
from proto.ids import NetworkID, NodeID, new_id
from proto.networking.examination import (
    DIFFERENCES_MAX,
    Examination,
    ExaminationResult,
    NetworkExamination,
    NetworkReport,
    NetworkReports,
)
from proto.objects import DATA_PATH_PORT, Network, Node, NodeState, PortMode
from proto.states import TaskState

ANSWER_SECONDS_MAX = 8.0
"""How long a node may take for one test, which itself lasts up to two seconds."""

HANDSHAKE_SECONDS = 5.0
"""The pause before a test is repeated in which a network has lost packets.

A test makes both ends of an idle tunnel begin a handshake at the same moment. If these cross,
neither succeeds, and WireGuard tries again after this time. That must not look like a firewall.
"""

REPEATS_MAX = 2
"""How often such a test is repeated; the last time only if the tests before it disagree."""

Examine = Callable[[NodeID, Examination], Awaitable[ExaminationResult]]
_Reports = Mapping[NodeID, Sequence[NetworkReport]]


class NetworkDiagnosis(msgspec.Struct, frozen=True):
    """The number of nodes with containers on each network, and what is wrong."""

    nodes: Mapping[str, int]
    findings: Sequence[Finding]


class NetworkDoctor:
    """Tests networks, one test at a time.

    Attributes:
        tracer: follows connections, and tests the networks on which one fails.
    """

    def __init__(
        self, view: Callable[[], View], examine: Examine, clock: Clock, rng: random.Random
    ) -> None:
        """Keep what it needs.

        Args:
            view: returns the cluster's state.
            examine: lets a node examine something.
            clock: the leader's, to which the nodes' clocks are compared.
            rng: draws the IDs of tests.
        """
        self._view = view
        self._examine = examine
        self._clock = clock
        self._rng = rng
        self._lock = asyncio.Lock()
        self.tracer = Tracer(view, examine, self._findings, rng)

    async def _findings(self, networks: Sequence[Network]) -> Sequence[Finding]:
        return (await self.diagnose(networks)).findings

    async def diagnose(self, networks: Sequence[Network]) -> NetworkDiagnosis:
        """Test networks on all their nodes at once.

        Raises:
            NotLeaderError: another manager leads.
        """
        async with self._lock:
            view = self._view()
            members = {network.id: members_of(view, network) for network in networks}
            nodes = {
                one.id: one for ids in members.values() for one in map(view.nodes.get, ids) if one
            }
            reports = await self._test(nodes.values(), members)
            for _ in range(REPEATS_MAX):
                if not (suspects := _faulty_ways(reports)):
                    break
                await asyncio.sleep(HANDSHAKE_SECONDS)
                later = await self._test(nodes.values(), members)
                reports = lasting_faults(reports, later)
                if _faulty_ways(later) == suspects:
                    break
            tested = _tested(view, networks, reports)
            found = await self._sizes(nodes, members, tested)
        names = {key: describe_node(view, node) for key, node in nodes.items()}
        return NetworkDiagnosis(
            {network.spec.name: len(members[network.id]) for network in networks},
            findings_of(tested, names, found),
        )

    async def _sizes(
        self,
        nodes: Mapping[NodeID, Node],
        members: Mapping[NetworkID, frozenset[NodeID]],
        tested: Iterable[ExaminedNetwork],
    ) -> dict[NetworkID, Sizes]:
        """Find the largest packets that arrive on ways that lose the largest ones."""
        found: dict[NetworkID, Sizes] = {}
        for network in tested:
            ways = lossy_ways(network)
            search = SizeSearch(ways)
            concerned = {node_id for way in ways for node_id in way}
            for _ in range(ROUNDS_MAX):
                sizes = search.next_sizes()
                if not sizes:
                    break
                chosen = {network.id: members[network.id] & concerned}
                reports = await self._test([nodes[one] for one in sorted(concerned)], chosen, sizes)
                arrived = {
                    Direction(fault.node_id, receiver): fault.size_max
                    for receiver, of_node in reports.items()
                    for report in of_node
                    for fault in report.faults
                }
                search.learn(sizes, arrived)
            found[network.id] = search.arriving
        return found

    async def _test(
        self,
        nodes: Iterable[Node],
        members: Mapping[NetworkID, frozenset[NodeID]],
        sizes: tuple[int, ...] = (),
    ) -> dict[NodeID, Sequence[NetworkReport]]:
        """Let nodes send each other packets, and return what each reports."""
        examination_id = new_id(self._rng)
        asked = {
            node.id: NetworkExamination(
                id=examination_id,
                network_ids=tuple(sorted(key for key, ids in members.items() if node.id in ids)),
                sizes=sizes,
            )
            for node in nodes
        }
        down = {node.id for node in nodes if node.status.state is NodeState.DOWN}
        answers = await asyncio.gather(
            *(self._ask(node_id, one, is_down=node_id in down) for node_id, one in asked.items())
        )
        return dict(zip(asked, answers, strict=True))

    async def _ask(
        self, node_id: NodeID, examination: NetworkExamination, *, is_down: bool
    ) -> Sequence[NetworkReport]:
        problem, begun = "the node is down", self._clock.wall()
        if not is_down:
            try:
                async with asyncio.timeout(ANSWER_SECONDS_MAX):
                    result = await self._examine(node_id, examination)
            except NotLeaderError:
                raise
            except TimeoutError:
                problem = f"it did not respond within {ANSWER_SECONDS_MAX:.0f} s"
            except SwarmError as error:
                problem = error.message
            else:
                assert isinstance(result, NetworkReports)
                ahead = seconds_ahead(result.wall, begun, self._clock.wall())
                return accepted(result, examination, ahead)
        return [NetworkReport(network_id=one, problem=problem) for one in examination.network_ids]


def _list_tested(reports: _Reports) -> dict[tuple[NodeID, NetworkID], NetworkReport]:
    return {
        (node_id, report.network_id): report
        for node_id, of_node in reports.items()
        for report in of_node
        if report.mtu and not report.problem
    }


def _faulty_ways(reports: _Reports) -> set[tuple[NetworkID, Direction]]:
    """Return the ways that have lost packets, though both of their nodes took part."""
    tested = _list_tested(reports)
    return {
        (network_id, Direction(fault.node_id, receiver))
        for (receiver, network_id), report in tested.items()
        for fault in report.faults
        if (fault.node_id, network_id) in tested
    }


def lasting_faults(earlier: _Reports, later: _Reports) -> dict[NodeID, Sequence[NetworkReport]]:
    """Return the later reports without the faults of ways on which all had arrived earlier.

    Such a way is open. Its probes came too late, or a busy node was not listening yet.
    """
    missed = {
        key: {fault.node_id for fault in report.faults}
        for key, report in _list_tested(earlier).items()
    }

    def lasting(receiver: NodeID, report: NetworkReport) -> NetworkReport:
        senders = missed.get((receiver, report.network_id))
        faults = tuple(one for one in report.faults if senders is None or one.node_id in senders)
        return msgspec.structs.replace(report, faults=faults)

    return {key: [lasting(key, one) for one in of_node] for key, of_node in later.items()}


def accepted(
    result: NetworkReports, examination: NetworkExamination, ahead: float
) -> list[NetworkReport]:
    """Return a node's reports, with how far its clock is ahead.

    A hostile node may send a hundred thousand differences, or reports that nobody wants. They would
    occupy the leader, so they are left out.
    """
    reports = {one.network_id: one for one in result.reports}
    return [
        msgspec.structs.replace(
            reports[one],
            differences=reports[one].differences[:DIFFERENCES_MAX],
            seconds_ahead=ahead,
        )
        for one in examination.network_ids
        if one in reports
    ]


def seconds_ahead(wall: float, begun: float, ended: float) -> float:
    """Return how far a node's clock is ahead of ours at least; below 0 if it is behind.

    Args:
        wall: the time on the node's clock at some moment of a test; 0 if it is not known.
        begun: the time on our clock before the test.
        ended: the time on our clock after it.
    """
    return 0.0 if not wall else max(0.0, wall - ended) + min(0.0, wall - begun)


def members_of(view: View, network: Network) -> frozenset[NodeID]:
    """Return the nodes with containers on a network that are to run on.

    While a port is published, all nodes are on the ingress network.
    """
    if network.spec.is_ingress:
        published = (port for service in view.services for port in service.endpoint.ports)
        if all(port.publish_mode is not PortMode.INGRESS for port in published):
            return frozenset()
        return frozenset(node.id for node in view.nodes)
    network_id = network.id
    tasks = {
        task.node_id
        for task in view.tasks.find("address", (network_id, ""))
        if task.node_id and task.desired_state <= TaskState.RUNNING
    }
    guests = {node.id for node in view.nodes.find("address", (network_id, ""))}
    return frozenset(tasks | guests)


def _tested(view: View, networks: Iterable[Network], reports: _Reports) -> list[ExaminedNetwork]:
    port = DATA_PATH_PORT if view.cluster is None else view.cluster.data_path_port
    return [
        ExaminedNetwork(
            id=network.id,
            name=network.spec.name,
            is_encrypted=network.spec.is_encrypted,
            data_path_port=port,
            reports={
                node_id: report
                for node_id, of_node in reports.items()
                for report in of_node
                if report.network_id == network.id
            },
        )
        for network in networks
    ]

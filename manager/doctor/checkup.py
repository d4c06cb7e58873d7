"""Lets all nodes check their machines, and adds the checks of the cluster. Works on the leader."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection

import msgspec

from manager.allocator.kept_ports import port_checks
from manager.doctor import cluster
from manager.doctor.alerting import check_alerting, check_alerts
from manager.doctor.consequences import check_exposure, check_reach
from manager.doctor.encryption import check_encryption
from manager.doctor.images import image_checks
from manager.doctor.lapses import check_lapses
from manager.doctor.logshippers import log_shipper_checks
from manager.doctor.networks import Examine, NetworkDoctor, seconds_ahead
from manager.doctor.proxies import proxy_checks
from manager.doctor.workers import check_workers
from manager.store import View
from nodeport.access.validation import checked_text
from proto.clock import Clock
from proto.errors import NotLeaderError, SwarmError, reason_of
from proto.ids import NodeID
from proto.monitoring.checks import Check, or_else_ok
from proto.networking.examination import MachineExamination, MachineReport
from proto.objects import OVERLAY, Node, PrivateCA

CHECKS_MAX = 64
"""How many checks of one node are shown; a hostile one could send any number."""

ASKED_MAX = 200
"""How many nodes check themselves at once, since each connects to all managers."""

ANSWER_SECONDS_MAX = 20.0


async def check_cluster(
    view: View,
    networks: NetworkDoctor,
    *,
    examine: Examine,
    has_session: Callable[[NodeID], bool],
    quorum: tuple[int, int],
    clock: Clock,
    reachable_voters: Collection[NodeID] = (),
    unreachable_voters: Collection[NodeID] = (),
) -> list[Check]:
    """Check a cluster and its nodes; what several nodes have in common is returned once.

    Args:
        view: the cluster's state.
        networks: tests the overlay networks.
        examine: lets a node examine something.
        has_session: tells whether a node is connected.
        quorum: how many managers with a vote are reachable, and how many there are.
        clock: the leader's, to which the nodes' clocks are compared.
        reachable_voters: the managers that `quorum` counts as reachable.
        unreachable_voters: the other managers with a vote.

    Raises:
        NotLeaderError: another manager leads.
    """
    nodes, turns = list(view.nodes), asyncio.Semaphore(ASKED_MAX)

    async def ask(node: Node) -> list[Check]:
        if node.is_held:
            return [cluster.describe_held(node)]
        if not has_session(node.id):
            remedy = f"Run swarm doctor on it. {cluster.describe_node_removal(node)}"
            return [Check("node", "failure", "The node is not connected to the leader.", remedy)]
        async with turns:
            return await _of_node(node, examine, clock)

    overlays = [one for one in view.networks if one.spec.driver == OVERLAY and not one.removed_at]
    diagnosis, answers = await asyncio.gather(
        networks.diagnose(overlays), asyncio.gather(*map(ask, nodes))
    )
    shared: dict[Check, list[Node]] = {}
    for node, checks in zip(nodes, answers, strict=True):
        for check in dict.fromkeys(checks):
            shared.setdefault(check, []).append(node)
    # A node that is not connected has its failure already.
    away = set(cluster.names_of(node for node in nodes if node.is_held or not has_session(node.id)))
    marked = [node for node in nodes if node.is_unreachable and has_session(node.id)]
    told = {node.unreachable.problem for node in marked if node.unreachable}
    faults = [
        Check("networks", "failure", one.problem, one.remedy, one.nodes)
        for one in diagnosis.findings
        if one.kind != "clock" and not (one.kind == "node" and away.issuperset(one.nodes))
        if one.problem not in told
    ]
    faults += cluster.check_unreachable(marked)
    # A node has a check of the quorum only if it cannot write its log.
    unwritable = {
        node.id
        for node, checks in zip(nodes, answers, strict=True)
        if any(check.topic == "quorum" for check in checks)
    }
    # After each failed write it ignores Raft for a moment, but its report proves it reachable.
    recovering = len(unwritable.intersection(unreachable_voters))
    reachable, total = quorum
    return [
        *cluster.quorum_checks(
            reachable + recovering,
            total,
            len(unwritable.intersection(reachable_voters)) + recovering,
        ),
        *cluster.version_checks(view, has_session),
        *cluster.slowness_checks(nodes, clock.wall()),
        *cluster.root_checks(view.require_cluster(), clock.wall()),
        *cluster.security_checks(view),
        *check_encryption(view),
        *check_exposure(view),
        *check_reach(view),
        *check_workers(view),
        *cluster.check_families(nodes),
        *image_checks(view),
        *await _certificate_checks(view, clock.wall()),
        *check_lapses(view, clock.wall()),
        *check_alerts(view, clock.wall()),
        *check_alerting(view),
        *proxy_checks(view),
        *port_checks(view),
        *log_shipper_checks(service.spec for service in view.services),
        *or_else_ok(
            "networks", faults, "Connected nodes can reach each other on their overlay networks."
        ),
        *(msgspec.structs.replace(one, nodes=cluster.names_of(on)) for one, on in shared.items()),
    ]


async def _certificate_checks(view: View, now: float) -> list[Check]:
    if not len(view.table(PrivateCA)):
        return []
    from manager.certificates.reports import certificate_checks  # noqa: PLC0415 -- only with a proxy

    return await asyncio.to_thread(certificate_checks, view, now)


async def _of_node(node: Node, examine: Examine, clock: Clock) -> list[Check]:
    begun = clock.wall()
    try:
        async with asyncio.timeout(ANSWER_SECONDS_MAX):
            report = await examine(node.id, MachineExamination())
    except NotLeaderError:
        raise
    except (SwarmError, TimeoutError) as error:
        what = f"The node could not run its checks: {reason_of(error)}."
        return [Check("node", "failure", what, "Run swarm doctor --node on it.")]
    assert isinstance(report, MachineReport)
    return [
        cluster.clock_check(seconds_ahead(report.wall, begun, clock.wall())),
        *(
            Check(one.topic, one.grade, checked_text(one.what), checked_text(one.remedy))
            for one in report.checks[:CHECKS_MAX]
        ),
    ]

"""Concludes from the nodes' reports what is wrong with overlay networks, and what helps. Pure.

One cause shows in many places: a closed port in what all other nodes miss, a broken link in every
network. So what the nodes miss is first explained by causes on single nodes, then by causes on
pairs of nodes, and the same finding about several networks is told once.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import groupby
from typing import assert_never

import msgspec

from manager.doctor.addresses import ExaminedNode, describe_ports, explain_address, explain_pair
from manager.doctor.sizes import Direction
from proto.ids import NetworkID, NodeID
from proto.networking.examination import KernelDifference, NetworkReport, Reception

CLOCK_SECONDS_MAX = 1.0
"""By how much clocks may differ. Certificates bear some minutes, but logs get out of order."""

HEAL_SECONDS = 5
"""Within how many seconds a node repairs what another program has changed."""


class Finding(msgspec.Struct, frozen=True, kw_only=True, order=True):
    """Something that is wrong.

    Attributes:
        networks: the names of the networks that suffer from it.
        nodes: the host names of the nodes that are concerned.
        kind: "node", "clock", "unreachable", "port", "nat", "address", "mtu", "checksum" or
            "entry".
        problem: what is wrong, as a sentence.
        remedy: what helps, as a sentence.
    """

    networks: tuple[str, ...]
    nodes: tuple[str, ...]
    kind: str
    problem: str
    remedy: str


class ExaminedNetwork(msgspec.Struct, frozen=True, kw_only=True):
    """A network with the reports of its nodes.

    Attributes:
        data_path_port: the UDP port of the cluster's tunnels.
        reports: by node; nodes that do not have the network yet are missing.
    """

    id: NetworkID
    name: str
    is_encrypted: bool = False
    data_path_port: int
    reports: Mapping[NodeID, NetworkReport]


Sizes = Mapping[Direction, int]
"""The largest packets that arrive."""


def findings_of(
    networks: Iterable[ExaminedNetwork],
    nodes: Mapping[NodeID, ExaminedNode],
    sizes: Mapping[NetworkID, Sizes],
) -> list[Finding]:
    """Return what is wrong with the networks, in the order of their names.

    Args:
        networks: the networks with their reports.
        nodes: the nodes that reported.
        sizes: for the ways of each network that lose large packets.
    """
    found = [
        one
        for network in networks
        for one in _NetworkFindings(network, nodes, sizes.get(network.id, {})).all()
    ]
    return merged(found)


def lossy_ways(network: ExaminedNetwork) -> dict[Direction, tuple[int, int]]:
    """Return the ways on which only small packets arrive, though all links take large ones.

    Each has the largest size that is known to arrive, and the size that does not.
    """
    return _NetworkFindings(network, {}, {}).lossy_ways()


def merged(findings: Iterable[Finding]) -> list[Finding]:
    """Tell findings that differ in their networks only once."""

    def cause(one: Finding) -> tuple[str, tuple[str, ...], str, str]:
        return one.kind, one.nodes, one.problem, one.remedy

    result = []
    for _, group in groupby(sorted(findings, key=cause), cause):
        same = list(group)
        names = sorted({name for one in same for name in one.networks})
        result.append(msgspec.structs.replace(same[0], networks=tuple(names)))
    return sorted(result)


class _NetworkFindings:
    """The findings about one network."""

    def __init__(
        self, network: ExaminedNetwork, nodes: Mapping[NodeID, ExaminedNode], sizes: Sizes
    ) -> None:
        self._sizes = sizes
        self._network = network
        self._nodes = nodes
        self._reports = {
            node_id: report
            for node_id, report in network.reports.items()
            if report.mtu and not report.problem
        }
        # What did not arrive, though both nodes have the network's device.
        self._faults: dict[Direction, Reception] = {
            Direction(fault.node_id, receiver): fault
            for receiver, report in sorted(self._reports.items())
            for fault in report.faults
            if fault.node_id in self._reports
        }

    def all(self) -> list[Finding]:
        """Return all findings."""
        return [
            *self._of_nodes(),
            *self._of_sizes(),
            *self._of_silence(),
            *self._of_paths(),
            *self._of_checksums(),
        ]

    def _finding(self, kind: str, nodes: Iterable[NodeID], problem: str, remedy: str) -> Finding:
        return Finding(
            networks=(self._network.name,),
            nodes=tuple(sorted(self._nodes[node_id].name for node_id in nodes)),
            kind=kind,
            problem=problem,
            remedy=remedy,
        )

    def _name(self, node_id: NodeID) -> str:
        return self._nodes[node_id].name

    # --- single nodes ---

    def _of_nodes(self) -> list[Finding]:
        found = []
        for node_id, report in sorted(self._network.reports.items()):
            if report.problem:
                problem = f"{self._name(node_id)} could not test the network: {report.problem}."
                remedy = f"See the log of swarmd on {self._name(node_id)}."
                found.append(self._finding("node", [node_id], problem, remedy))
            if abs(report.seconds_ahead) >= CLOCK_SECONDS_MAX:
                word = "ahead of" if report.seconds_ahead > 0 else "behind"
                count = f"{abs(report.seconds_ahead):.0f} s"
                problem = (
                    f"The clock of {self._name(node_id)} is at least {count} {word} the leader's."
                )
                found.append(self._finding("clock", [node_id], problem, TIME_SERVICE))
            found += [self._of_difference(node_id, one) for one in report.differences]
            more = report.differences_count - len(report.differences)
            if more > 0:
                problem = f"{self._name(node_id)} has {more} more incorrect entries."
                found.append(self._finding("entry", [node_id], problem, HEALING))
        return found

    def _of_difference(self, node_id: NodeID, one: KernelDifference) -> Finding:
        problem = f"On {self._name(node_id)}, {described(one)}."
        return self._finding("entry", [node_id], problem, HEALING)

    def _of_sizes(self) -> list[Finding]:
        """Name the nodes whose links take smaller packets than others send to them."""
        found = []
        for node_id in self._narrow():
            report = self._reports[node_id]
            least = min(one.underlay_mtu - one.overhead for one in self._reports.values())
            problem = (
                f"Network {self._network.name} sends packets of up to {self._need()} bytes between "
                f"nodes, but the interface of {self._name(node_id)} with the address "
                f"{self._nodes[node_id].address} has an MTU of only {report.underlay_mtu}: larger "
                "packets are lost."
            )
            remedy = (
                f"Set the MTU of that interface to {self._need()}, or recreate the network with "
                f"--opt com.docker.network.driver.mtu={least}."
            )
            found.append(self._finding("mtu", [node_id], problem, remedy))
        return found

    def _need(self) -> int:
        """Return how large the packets between the nodes may be."""
        return max((one.mtu + one.overhead for one in self._reports.values()), default=0)

    def _narrow(self) -> list[NodeID]:
        present = {node_id: one for node_id, one in self._reports.items() if one.mtu}
        return [
            node_id for node_id, one in sorted(present.items()) if one.underlay_mtu < self._need()
        ]

    # --- pairs of nodes ---

    def _of_silence(self) -> list[Finding]:
        """Explain ways on which nothing arrives."""
        silent = {way for way, fault in self._faults.items() if not fault.has_small}
        found, silent = self._of_addresses(silent)
        dead = {way for way in silent if not self._faults[way].has_answered}
        for nodes, where, _ in self._grouped(dead):
            problem = f"No traffic passes {where}, not even pings."
            remedy = "Check the network interfaces of these nodes, and the firewalls between them."
            found.append(self._finding("unreachable", nodes, problem, remedy))
        return [*found, *self._of_closed(silent - dead)]

    def _of_addresses(self, silent: set[Direction]) -> tuple[list[Finding], set[Direction]]:
        """Explain ways by a NAT or a moved address; return the other ways too."""
        found, left = [], silent
        for node_id in sorted(self._reports):
            into = {way for way in silent if way.receiver == node_id}
            cause = explain_address(self._nodes[node_id], self._ports(into))
            if cause and into and len(into) == len(self._reports) - 1:
                found.append(self._finding(cause.kind, [node_id], cause.problem, cause.remedy))
                left = {way for way in left if node_id not in way}
        for pair in sorted({tuple(sorted(way)) for way in left}):
            if cause := explain_pair(self._nodes[pair[0]], self._nodes[pair[1]]):
                found.append(self._finding(cause.kind, pair, cause.problem, cause.remedy))
                left = {way for way in left if set(way) != set(pair)}
        return found, left

    def _grouped(
        self, ways: set[Direction]
    ) -> list[tuple[tuple[NodeID, ...], str, set[Direction]]]:
        """Group ways by what they have in common: a node, or else a pair of nodes.

        Returns:
            For each group its nodes, words for it, and its ways.
        """
        result: list[tuple[tuple[NodeID, ...], str, set[Direction]]] = []
        others = len(self._reports) - 1
        for node_id in sorted(self._reports):
            group = {way for way in ways if node_id in way}
            if others > 1 and len(group) == 2 * others:
                words = f"between {self._at(node_id)} and the other nodes"
                result.append(((node_id,), words, group))
                ways = ways - group
        for pair in sorted({tuple(sorted(way)) for way in ways}):
            group = {way for way in ways if set(way) == set(pair)}
            if len(group) > 1:
                names = sorted(map(self._at, pair))
                words = f"between {names[0]} and {names[1]}"
            else:
                (way,) = group
                words = f"from {self._at(way.sender)} to {self._at(way.receiver)}"
            result.append((pair, words, group))
        return result

    def _at(self, node_id: NodeID) -> str:
        """Return a node's name with its address."""
        return self._nodes[node_id].label

    def _ports(self, ways: Iterable[Direction]) -> str:
        network, nodes = self._network, self._nodes
        pairs = ((nodes[way.sender], nodes[way.receiver]) for way in ways)
        return describe_ports(network.data_path_port, pairs, is_encrypted=network.is_encrypted)

    def _of_closed(self, closed: set[Direction]) -> list[Finding]:
        """Explain ways on which pings are answered, but nothing comes through the tunnel."""
        others = len(self._reports) - 1
        found = []
        # A tunnel fails in both directions, whichever the firewall blocks.
        mutual = {way for way in closed if Direction(way.receiver, way.sender) in closed}
        for nodes, where, ways in self._grouped(mutual):
            port = self._ports(ways)
            problem = (
                f"No packets to {port} pass {where}, although pings do: a firewall drops them."
            )
            names = _listed(sorted(map(self._name, nodes)))
            remedy = (
                f"Allow {port} from and to all swarm nodes on {names}, and in any firewall in "
                "between."
            )
            found.append(self._finding("port", nodes, problem, remedy))
        closed = closed - mutual
        for node_id in sorted(self._reports):
            out = {way for way in closed if way.sender == node_id}
            into = {way for way in closed if way.receiver == node_id}
            if len(into) < others and len(out) == others > 1:
                port = self._ports(out)
                problem = (
                    f"No packets from {self._at(node_id)} to {port} of the other nodes arrive, "
                    "although pings do: a firewall drops them."
                )
                remedy = f"Allow traffic to {port} of all swarm nodes on {self._name(node_id)}."
                found.append(self._finding("port", [node_id], problem, remedy))
                closed = closed - out
        for receiver in sorted({way.receiver for way in closed}):
            into = {way for way in closed if way.receiver == receiver}
            port, senders = self._ports(into), sorted(self._name(way.sender) for way in into)
            origin = "" if len(senders) == others > 1 else f" from {_listed(senders)}"
            problem = (
                f"No packets{origin} to {port} of {self._at(receiver)} arrive, although pings do: "
                "a firewall drops them."
            )
            remedy = (
                f"Allow {port} from all swarm nodes on {self._name(receiver)}, and in any firewall "
                "in between."
            )
            found.append(self._finding("port", [receiver], problem, remedy))
        return found

    def _of_paths(self) -> list[Finding]:
        """Explain ways on which only small packets arrive, though the links take large ones."""
        lossy = self.lossy_ways()
        found = []
        for nodes, where, ways in self._grouped(set(lossy)):
            least = min(self._sizes.get(way, lossy[way][0]) for way in ways)
            mtu = max(lossy[way][1] for way in ways)
            need = max(self._reports[way.sender].overhead for way in ways) + mtu
            problem = (
                f"Packets of more than {least} bytes are lost {where}, and network "
                f"{self._network.name} sends up to {mtu}."
            )
            remedy = (
                f"Raise the path MTU to {need} bytes, or recreate the network with --opt "
                f"com.docker.network.driver.mtu={least}."
            )
            found.append(self._finding("mtu", nodes, problem, remedy))
        return found

    def lossy_ways(self) -> dict[Direction, tuple[int, int]]:
        """See the function `lossy_ways`."""
        narrow = set(self._narrow())
        return {
            way: (fault.size_max, self._reports[way.sender].mtu)
            for way, fault in self._faults.items()
            if fault.has_small and not fault.has_full and not narrow & set(way)
        }

    def _of_checksums(self) -> list[Finding]:
        """Name senders whose network cards write wrong checksums."""
        senders = {
            way.sender
            for way, fault in self._faults.items()
            if fault.has_small and not fault.has_checksum
        }
        found = []
        for sender in sorted(senders):
            receivers = [
                self._name(way.receiver)
                for way, fault in sorted(self._faults.items())
                if way.sender == sender and fault.has_small and not fault.has_checksum
            ]
            problem = (
                f"Packets that {self._name(sender)} sends with checksum offloading arrive corrupt "
                f"or not at all at {_listed(receivers)}."
            )
            remedy = (
                f"Disable checksum offloading on {self._name(sender)}: ethtool -K INTERFACE "
                "tx-checksum-ip-generic off, for the interface with the address "
                f"{self._nodes[sender].address}."
            )
            found.append(self._finding("checksum", [sender], problem, remedy))
        return found


TIME_SERVICE = (
    "Synchronize the clocks of all nodes with NTP; timedatectl shows the status. A node whose "
    "clock is far off cannot connect to others, because certificates appear invalid."
)

HEALING = (
    f"swarmd repairs this within {HEAL_SECONDS} s. If it recurs, another program is changing the "
    "node's networks: find and stop it."
)


def described(one: KernelDifference) -> str:
    """Describe a difference between a kernel and the cluster's state, as a part of a sentence."""
    match one.kind:
        case "device":
            return f"the network's interface {one.subject} is missing or down"
        case "port":
            return f"the rules for the published port {one.subject} are missing"
        case "node":
            what = f"the rule that accepts container traffic on {one.subject}"
        case "service" if not one.subject:
            what = f"the load-balancing table in container {one.where[:12]}"
        case "service":
            what = f"the rule for the VIP {one.subject} in container {one.where[:12]}"
        case "forwarding" | "neighbour":
            what = f"the {one.kind} entry for {one.subject}"
        case _:
            assert_never(one.kind)
    return f"{what} {_state_of(one)}"


def _state_of(one: KernelDifference) -> str:
    if not one.found:
        aim = f", which should point to {one.wanted}" if one.wanted not in {"", one.subject} else ""
        return f"is missing{aim}"
    if not one.wanted:
        return "should not exist"
    return f"points to {one.found} instead of {one.wanted}"


def _listed(names: Sequence[str]) -> str:
    return names[0] if len(names) == 1 else f"{', '.join(names[:-1])} and {names[-1]}"

"""Tests of overlay networks: what the leader asks of nodes, and what these report.

For `swarm network doctor` all nodes of a network send one another packets at the same time. Each
node reports what it has not received, and where its kernel differs from the cluster's state. The
leader concludes from all reports what is wrong.

The leader also lets the nodes probe the data path now and then, to find unreachable nodes.

For `swarm trace` a node follows a connection from inside one of its containers.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

import msgspec

from proto.ids import ContainerID, NetworkID, NodeID
from proto.monitoring.checks import Check

DIFFERENCES_MAX = 20
"""How many differences a node reports of each network; beyond that it only counts them."""


class NetworkExamination(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A test of networks, which all their nodes make at the same time.

    Attributes:
        id: a random text, by which nodes recognize the packets of this test.
        network_ids: the networks to test.
        sizes: how large the packets are, in bytes, if the largest one that arrives is looked for.
    """

    id: str
    network_ids: tuple[NetworkID, ...]
    sizes: tuple[int, ...] = ()


class Reception(msgspec.Struct, frozen=True, kw_only=True):
    """What a node has received from another node by the tunnel of a network.

    Attributes:
        node_id: the sender.
        has_small: whether a small packet arrived.
        has_full: whether a packet arrived that is as large as the sender's network allows.
        has_checksum: whether a packet arrived whose checksum the sender's network card had to
            write, and had the right one.
        has_answered: whether the sender answers pings to its address outside of the tunnel.
        size_max: the largest packet that arrived, in bytes.
    """

    node_id: NodeID
    has_small: bool = False
    has_full: bool = False
    has_checksum: bool = False
    has_answered: bool = False
    size_max: int = 0

    @property
    def is_faultless(self) -> bool:
        """Whether everything has arrived."""
        return self.has_small and self.has_full and self.has_checksum


class KernelDifference(msgspec.Struct, frozen=True, kw_only=True):
    """Something in a node's kernel that is not as the cluster's state wants it.

    Attributes:
        kind: "device": the network's links or namespace; "forwarding": to which node packets for
            an address go; "neighbour": which link address it has; "service": the addresses that a
            service's virtual address leads to in a container; "port": the rules for a published
            port; "node": whether packets of another node are let in.
        subject: the address, the port, or the name of a device.
        where: the ID of the container that is concerned, if it is only one.
        found: what the kernel has; "" for nothing.
        wanted: what it is to have; "" for nothing.
    """

    kind: Literal["device", "forwarding", "neighbour", "service", "port", "node"]
    subject: str
    where: str = ""
    found: str = ""
    wanted: str = ""


class NetworkReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a node's test of one network.

    Attributes:
        mtu: the largest packet of the network's containers on this node, in bytes.
        underlay_mtu: the largest packet of the link that has the node's data-path address.
        overhead: what the tunnel adds to a packet.
        peers: how many other nodes took part, as far as this node knows.
        faults: from which of them something has not arrived.
        differences: the first ones.
        differences_count: how many there are.
        problem: why the network could not be tested; "" if it was.
        seconds_ahead: how far the node's clock is ahead of the leader's at least; below 0 if it is
            behind. The leader finds it out.
    """

    network_id: NetworkID
    mtu: int = 0
    underlay_mtu: int = 0
    overhead: int = 0
    peers: int = 0
    faults: tuple[Reception, ...] = ()
    differences: tuple[KernelDifference, ...] = ()
    differences_count: int = 0
    problem: str = ""
    seconds_ahead: float = 0.0


class NetworkReports(msgspec.Struct, frozen=True, tag=True):
    """A node's answer to a `NetworkExamination`; networks that it does not have are missing.

    Attributes:
        reports: one for each network.
        wall: the time on the node's clock at the end of the test, in seconds since the epoch; 0
            if it is not known.
    """

    reports: tuple[NetworkReport, ...] = ()
    wall: float = 0.0


PATH_SECONDS = 2.0
"""How long a node waits for the probes of a `PathExamination` at most."""


class PathExamination(msgspec.Struct, frozen=True, tag=True):
    """A request to exchange probes with some peers, which get one with the same random `id`."""

    id: str
    peers: tuple[NodeID, ...]


class PathReport(msgspec.Struct, frozen=True, tag=True):
    """A node's answer to a `PathExamination`: whose probes have arrived, and whose have not."""

    heard: frozenset[NodeID] = frozenset()
    missed: frozenset[NodeID] = frozenset()

    def knows(self, peer: NodeID) -> bool:
        """Tell whether the node knew of a peer; the managers' update may be on its way."""
        return peer in self.heard or peer in self.missed


class TraceExamination(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A request to follow a TCP connection that a container of the node may open.

    Attributes:
        id: a random text, by which the node recognizes the answers.
        container_id: the container.
        host: the name or the address to connect to, as a program in the container has it.
        port: the TCP port.
    """

    id: str
    container_id: ContainerID
    host: str
    port: int


Lookup = Literal["address", "found", "empty", "unknown", "failed", "silent"]
"""What became of a name: it is an address itself; it has addresses, or none; no server knows it;
the server could not find out (SERVFAIL); or the server did not answer."""

Connection = Literal["accepted", "refused", "silent"]
"""What became of a TCP connection; it is silent if no answer came, or no route leads there."""


class TracedContainer(msgspec.Struct, frozen=True, kw_only=True):
    """A container that the connection may lead to.

    Attributes:
        address: its address on the network.
        connection: what became of a connection with it.
        has_answered: whether it answers pings.
        has_answered_full: whether it answers pings as large as the network allows.
    """

    address: str
    connection: Connection
    has_answered: bool = False
    has_answered_full: bool = False


class TraceReport(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A node's answer to a `TraceExamination`.

    Attributes:
        lookup: what became of the name.
        addresses: its addresses, in the order of the answer.
        connection: what became of a connection with the first address, which a program takes.
        network_id: the network that has this address; "" if it is on no network of the container.
        services: the service addresses among the addresses, each with the containers that the
            rules in the kernel lead to.
        differences: what in these rules is not as the cluster's state wants it.
        containers: those behind the addresses, or the first ones if there are many.
        mtu: the largest packet on the way to them, in bytes.
    """

    lookup: Lookup
    addresses: tuple[str, ...] = ()
    connection: Connection = "silent"
    network_id: NetworkID = NetworkID("")
    services: Mapping[str, tuple[str, ...]] = {}
    differences: tuple[KernelDifference, ...] = ()
    containers: tuple[TracedContainer, ...] = ()
    mtu: int = 0


class ListenersExamination(msgspec.Struct, frozen=True, tag=True):
    """A request to tell where programs in a container listen."""

    container_id: ContainerID


class ProgramPort(msgspec.Struct, frozen=True, order=True):
    """A TCP port on which a program accepts connections; "0.0.0.0" and "::" are all addresses."""

    port: int
    address: str


class ProgramPorts(msgspec.Struct, frozen=True, tag=True):
    """A node's answer to a `ListenersExamination`: the first ones, by port."""

    listeners: tuple[ProgramPort, ...] = ()


class MachineExamination(msgspec.Struct, frozen=True, tag=True):
    """A request to check the node itself, as `swarm doctor` does."""


class MachineReport(msgspec.Struct, frozen=True, tag=True):
    """A node's answer to a `MachineExamination`; `wall` is the time on its clock."""

    checks: tuple[Check, ...]
    wall: float


OverlayExamination = NetworkExamination | PathExamination | TraceExamination | ListenersExamination
Examination = OverlayExamination | MachineExamination
ExaminationResult = NetworkReports | PathReport | TraceReport | ProgramPorts | MachineReport


RESULTS: Mapping[type[Examination], type[ExaminationResult]] = {
    NetworkExamination: NetworkReports,
    PathExamination: PathReport,
    TraceExamination: TraceReport,
    ListenersExamination: ProgramPorts,
    MachineExamination: MachineReport,
}
"""What answers each kind of request."""


class ExaminationRequest(msgspec.Struct, frozen=True):
    """A request of the leader to a node; `number` tells its answer from others."""

    number: int
    examination: Examination


class ExaminationAnswer(msgspec.Struct, frozen=True):
    """A node's answer; without a result, `problem` says why there is none."""

    number: int
    result: ExaminationResult | None
    problem: str = ""

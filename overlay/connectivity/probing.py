"""Sends and receives probes on VXLAN devices, and pings nodes.

Everything here blocks for the time of a test and is called in a thread that ends afterwards, since
it goes from namespace to namespace. The entries for probes vanish by themselves if the daemon is
killed: they are not permanent, and so no part of what `fabric` compares.
"""

from __future__ import annotations

import contextlib
import ctypes
import ipaddress
import select
import socket
import struct
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec

from overlay.connectivity.packets import (
    PROBE_MAC,
    ReceivedProbe,
    TunnelProbe,
    is_pong,
    kinds_to_send,
    probe_macs,
    read_probe,
    write_ping,
    write_probe,
)
from overlay.kernel import neighbours, netns
from overlay.kernel import rtnetlink as rt
from overlay.kernel.netlink import NetlinkSocket
from proto.clock import Clock, SystemClock
from proto.errors import reason_of
from proto.ids import NetworkID, NodeID
from proto.networking.examination import NetworkExamination

SEND_AT_SECONDS = (0.0, 0.15, 0.4, 0.8, 1.3)
"""When the probes are sent: several times, since nodes do not begin at the same moment."""

PROBING_SECONDS = 2.0
"""How long a node listens at most."""

HURRIED_SECONDS = 0.04
"""The pause between the remaining rounds once everything has arrived.

Then all other nodes are listening. They get as many probes as otherwise, but sooner.
"""

_CLOSING_THREADS_MAX = 32

# linux/if_packet.h, linux/if_ether.h, linux/filter.h
_SOL_PACKET, _PACKET_VNET_HDR, _PACKET_IGNORE_OUTGOING = 263, 15, 23
_ETH_P_ALL = 3
_SO_ATTACH_FILTER = 26
_LOAD_HALF_AT, _JUMP_IF_EQUAL, _RETURN = 0x28, 0x15, 0x06
_FRAME_BYTES_MAX = 1 << 16
_BUFFER_BYTES = 1 << 22


class Way(msgspec.Struct, frozen=True, kw_only=True):
    """A network's tunnels to other nodes.

    Attributes:
        namespace: where the VXLAN device is; None for the node's own namespace.
        device: its name.
        mtu: the largest packet of the network.
        peers: the other nodes, each with the packed address that the tunnel leads to.
    """

    namespace: Path | None
    device: str
    mtu: int
    peers: Mapping[NodeID, bytes]


class Heard(msgspec.Struct):
    """What a node has received during a test: the probes of each network, and answers to pings.

    `failed` has the kernel's error for each network whose test could not be completed.
    """

    probes: dict[NetworkID, list[ReceivedProbe]] = msgspec.field(default_factory=dict)
    answered: set[NodeID] = msgspec.field(default_factory=set)
    failed: dict[NetworkID, str] = msgspec.field(default_factory=dict)

    @contextlib.contextmanager
    def testing(self, network_id: NetworkID) -> Iterator[None]:
        """Record an error as that of one network, which may be removed during the test."""
        try:
            yield
        except OSError as error:
            self.failed.setdefault(network_id, reason_of(error))


def probe(
    examination: NetworkExamination,
    own: NodeID,
    ways: Mapping[NetworkID, Way],
    nodes: Mapping[NodeID, str],
    home: int,
) -> Heard:
    """Exchange probes with the other nodes, which do the same now.

    Args:
        examination: the test.
        own: this node's ID.
        ways: the networks with their tunnels.
        nodes: the other nodes' data-path addresses.
        home: descriptor of the node's own network namespace.

    Raises:
        OSError: the kernel refused the sockets for pings.
    """
    heard = Heard()
    clock = SystemClock()
    text = f"swarm ping {examination.id}".encode()
    with contextlib.ExitStack() as stack:
        pinger = stack.enter_context(opened_pinger(home, nodes, text))
        links: dict[NetworkID, socket.socket] = {}
        for network_id, way in ways.items():
            with heard.testing(network_id):
                links[network_id] = stack.enter_context(_opened_link(way, examination.id, home))
        stack.callback(_close_together, links.values())
        awaited = _Awaited(examination, {key: ways[key] for key in links}, nodes)
        poll = select.poll()
        networks = {link.fileno(): network_id for network_id, link in links.items()}
        for descriptor in (*networks, *pinger.descriptors()):
            poll.register(descriptor, select.POLLIN)
        begun = clock.monotonic()
        for until in (*SEND_AT_SECONDS[1:], PROBING_SECONDS):
            pinger.send()
            for network_id, link in links.items():
                with heard.testing(network_id):
                    _send(link, examination, own, ways[network_id])
            is_hurried = awaited.is_over(heard)
            end = clock.monotonic() + HURRIED_SECONDS if is_hurried else begun + until
            for descriptor in ready_until(poll, end, clock):
                if (key := networks.get(descriptor)) is None:
                    heard.answered |= pinger.receive(descriptor)
                else:
                    with heard.testing(key):
                        found = _received(links[key], examination.id, own)
                        heard.probes.setdefault(key, []).extend(found)
                        awaited.note(key, found)
                if not is_hurried and awaited.is_over(heard):
                    break
    return heard


class _Awaited:
    """What has yet to arrive in a test without faults. A search for sizes is never hurried."""

    def __init__(
        self,
        examination: NetworkExamination,
        ways: Mapping[NetworkID, Way],
        nodes: Collection[NodeID],
    ) -> None:
        self._is_search = bool(examination.sizes)
        self._nodes = nodes
        self._probes = {
            (network_id, peer, kind)
            for network_id, way in ways.items()
            for peer in way.peers
            for kind, _ in kinds_to_send(way.mtu, ())
        }

    def note(self, network_id: NetworkID, found: Iterable[ReceivedProbe]) -> None:
        right = (row.probe for row in found if row.is_right)
        self._probes.difference_update((network_id, row.sender, row.kind) for row in right)

    def is_over(self, heard: Heard) -> bool:
        return not (self._is_search or self._probes) and heard.answered.issuperset(self._nodes)


def _close_together(links: Iterable[socket.socket]) -> None:
    """Closing a packet socket waits some 20 ms for the kernel, and several can share that wait."""
    with ThreadPoolExecutor(_CLOSING_THREADS_MAX) as threads:
        list(threads.map(socket.socket.close, links))


def ready_until(poll: select.poll, until: float, clock: Clock) -> Iterator[int]:
    """Yield descriptors that are ready until a time (monotonic), and once more at that time.

    On a busy machine the thread may get the processor only then, and answers have come meanwhile.
    """
    while (left := until - clock.monotonic()) > 0:
        yield from [descriptor for descriptor, _ in poll.poll(left * 1_000)]
    yield from [descriptor for descriptor, _ in poll.poll(0)]


@contextlib.contextmanager
def _opened_link(way: Way, examination_id: str, home: int) -> Iterator[socket.socket]:
    """Open a packet socket on a VXLAN device that leads probes to the other nodes."""
    netns.enter_namespace(home if way.namespace is None else way.namespace)
    with NetlinkSocket() as route:
        (body,) = route.request(rt.get_link(way.device))
        index = rt.parse_link(body).index
        macs = probe_macs(examination_id, way.peers)
        entries = [(macs[node_id], address) for node_id, address in way.peers.items()]
        with socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0) as link:
            link.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)
            link.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)
            link.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
            _accept_probes_only(link)
            link.bind((way.device, _ETH_P_ALL))
            try:
                route.request(*(neighbours.set_passing_entry(index, *one) for one in entries))
                yield link
            finally:
                # They may be gone, with the device.
                route.attempt([neighbours.delete_entry(index, *one) for one in entries])


def _accept_probes_only(link: socket.socket) -> None:
    """Let the kernel drop all other packets, of which there may be very many."""
    program = (
        (_LOAD_HALF_AT, 0, 0, 0),
        (_JUMP_IF_EQUAL, 0, 1, int.from_bytes(PROBE_MAC, "big")),
        (_RETURN, 0, 0, _FRAME_BYTES_MAX),
        (_RETURN, 0, 0, 0),
    )
    attach_filter(link, program)


def attach_filter(sock: socket.socket, program: Sequence[tuple[int, int, int, int]]) -> None:
    """Give a socket a classic BPF program, which chooses the packets that it gets."""
    code = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *one) for one in program))
    option = struct.pack("@HP", len(program), ctypes.addressof(code))
    sock.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, option)


def _send(link: socket.socket, examination: NetworkExamination, own: NodeID, way: Way) -> None:
    kinds = kinds_to_send(way.mtu, examination.sizes)
    for peer, mac in probe_macs(examination.id, way.peers).items():
        for kind, size in kinds:
            link.send(write_probe(TunnelProbe(examination.id, own, peer, kind), size, mac))


def _received(link: socket.socket, examination_id: str, own: NodeID) -> list[ReceivedProbe]:
    found = []
    with contextlib.suppress(BlockingIOError):
        while True:
            one = read_probe(link.recv(_FRAME_BYTES_MAX))
            if one is not None and one.probe.examination == examination_id:
                found += [one] if one.probe.receiver == own else []
    return found


class Pinger[K]:
    """Asks hosts for an answer: other nodes outside of the tunnels, or containers."""

    def __init__(
        self, sockets: Mapping[int, socket.socket], hosts: Mapping[K, str], text: bytes
    ) -> None:
        self._sockets = sockets
        self._hosts = hosts
        self._text = text

    def descriptors(self) -> Sequence[int]:
        """Return the descriptors of the sockets."""
        return [one.fileno() for one in self._sockets.values()]

    def send(self) -> None:
        """Ask all hosts once."""
        for number, address in enumerate(self._hosts.values()):
            version = ipaddress.ip_address(address).version
            with contextlib.suppress(OSError):  # without a route no answer comes
                message = write_ping(version, number & 0xFFFF, self._text)
                self._sockets[version].sendto(message, (address, 0))

    def receive(self, descriptor: int) -> set[K]:
        """Return the hosts whose answers have arrived."""
        found = set()
        ((version, one),) = [
            (version, one) for version, one in self._sockets.items() if one.fileno() == descriptor
        ]
        with contextlib.suppress(BlockingIOError):
            while True:
                data, sender = one.recvfrom(_FRAME_BYTES_MAX)
                if is_pong(version, data, self._text):
                    found |= {host for host, address in self._hosts.items() if address == sender[0]}
        return found


@contextlib.contextmanager
def opened_pinger[K](
    namespace: Path | int, hosts: Mapping[K, str], text: bytes
) -> Iterator[Pinger[K]]:
    """Open the sockets for pings in a namespace, in which the calling thread stays.

    Args:
        namespace: as `netns.enter_namespace` takes it.
        hosts: the addresses of those to ask.
        text: makes the answers known.
    """
    netns.enter_namespace(namespace)
    kinds = {
        4: (socket.AF_INET, socket.IPPROTO_ICMP),
        6: (socket.AF_INET6, socket.IPPROTO_ICMPV6),
    }
    versions = {ipaddress.ip_address(address).version for address in hosts.values()}
    with contextlib.ExitStack() as stack:
        sockets: dict[int, socket.socket] = {}
        for version in sorted(versions):
            family, protocol = kinds[version]
            one = socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol)
            sockets[version] = stack.enter_context(one)
        yield Pinger(sockets, hosts, text)

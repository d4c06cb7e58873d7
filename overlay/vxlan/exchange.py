"""Exchanges probes with other nodes on the data path, whether or not the node has any network.

A probe is a VXLAN packet with a VNI that no device has. So it takes the route, the tunnel and the
firewall rules of container traffic, and only a raw socket sees it, after all those rules.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import socket
from collections.abc import Iterable

from overlay.connectivity.packets import PATH_VNI, read_path_probe, write_path_probe
from overlay.connectivity.probing import attach_filter
from overlay.kernel.rtnetlink import IPAddress
from overlay.state import NetworkState
from overlay.vxlan.paths import choose_source, map_destinations
from proto.ids import NodeID
from proto.networking.examination import PATH_SECONDS, PathExamination, PathReport

_IPV6 = 6
_ROUNDS = 10
_READ_MAX = 1024
_PROBE_BYTES_MAX = 256
_BUFFER_BYTES = 1 << 22
_UDP_CHECKSUM_AT = 6
# linux/filter.h: skip the IP header, which only IPv4 sockets get, and compare the VNI.
_LOAD_ZERO, _LOAD_HEADER_BYTES, _LOAD_WORD, _JUMP_IF_EQUAL, _RETURN = 0x01, 0xB1, 0x40, 0x15, 0x06
_ACCEPT_PROBES = (
    (_LOAD_WORD, 0, 0, 12),
    (_JUMP_IF_EQUAL, 0, 1, PATH_VNI << 8),
    (_RETURN, 0, 0, _PROBE_BYTES_MAX),
    (_RETURN, 0, 0, 0),
)


async def exchange_probes(
    examination: PathExamination, own: NodeID, state: NetworkState
) -> PathReport:
    """Probe peers, which do the same now, until each has confirmed or the time is over.

    Args:
        examination: names the peers.
        own: this node's ID.
        state: is read for each round, since a new peer may become known meanwhile.

    Raises:
        OSError: the kernel refused a socket.
    """
    with contextlib.ExitStack() as stack:
        exchange = _Exchange(examination, own, state, stack)
        for _ in range(_ROUNDS):
            exchange.send_round()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(exchange.is_done.wait(), PATH_SECONDS / _ROUNDS)
                break
    # A known peer without a destination has no key, or the other IP version.
    known = frozenset(peer for peer in examination.peers if {peer, own} <= state.peers.keys())
    return PathReport(heard=frozenset(exchange.heard), missed=known - exchange.heard)


class _Exchange:
    """The probes of one examination. A peer confirms by saying that it has heard this node."""

    def __init__(
        self,
        examination: PathExamination,
        own: NodeID,
        state: NetworkState,
        stack: contextlib.ExitStack,
    ) -> None:
        self._id, self._own, self._state, self._stack = examination.id, own, state, stack
        self._unconfirmed = set(examination.peers)
        self._sockets: dict[int, socket.socket] = {}
        self.heard: set[NodeID] = set()
        self.is_done = asyncio.Event()

    def send_round(self) -> None:
        self._send(self._unconfirmed)

    def _send(self, peers: Iterable[NodeID]) -> None:
        state = self._state
        if (me := state.peers.get(self._own)) is None:
            return
        source = _send_from(choose_source(state, me))
        for peer, packed in map_destinations(state, self._own, peers).items():
            address, has_heard = ipaddress.ip_address(packed), peer in self.heard
            sock = self._sockets.get(address.version) or self._listen(address.version)
            probe = write_path_probe(self._id, self._own, state.data_path_port, has_heard=has_heard)
            with contextlib.suppress(OSError):  # Without a route, or at a firewall, it is lost.
                sock.sendmsg([probe], source, 0, (str(address), 0))

    def _listen(self, version: int) -> socket.socket:
        family = socket.AF_INET6 if version == _IPV6 else socket.AF_INET
        sock = socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_UDP)
        self._sockets[version] = self._stack.enter_context(sock)
        _configure(sock)
        loop = asyncio.get_running_loop()
        loop.add_reader(sock.fileno(), self._read, sock)
        self._stack.callback(loop.remove_reader, sock.fileno())
        self._stack.callback(self._read, sock)  # The event loop may have been late.
        return sock

    def _read(self, sock: socket.socket) -> None:
        senders = set()
        with contextlib.suppress(BlockingIOError):
            for _ in range(_READ_MAX):
                peer, has_heard = read_path_probe(sock.recv(_PROBE_BYTES_MAX), self._id)
                if peer in self._unconfirmed:
                    senders.add(peer)
                    if has_heard:
                        self._unconfirmed.remove(peer)
        self.heard |= senders
        self._send(senders)
        if not self._unconfirmed:
            self.is_done.set()


def _configure(sock: socket.socket) -> None:
    is_ipv6 = sock.family == socket.AF_INET6
    attach_filter(sock, ((_LOAD_ZERO if is_ipv6 else _LOAD_HEADER_BYTES, 0, 0, 0), *_ACCEPT_PROBES))
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
    if is_ipv6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_CHECKSUM, _UDP_CHECKSUM_AT)


def _send_from(source: IPAddress) -> list[tuple[int, int, bytes]]:
    """Return the ancillary data that sets a source address. Source: ip(7), ipv6(7)."""
    if source.version == _IPV6:
        return [(socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, source.packed + bytes(4))]
    return [(socket.IPPROTO_IP, socket.IP_PKTINFO, bytes(4) + source.packed + bytes(4))]

"""Pings other nodes from the event loop."""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import socket
from collections.abc import Sequence

from overlay.connectivity.packets import is_pong, write_ping
from proto.ids import NodeID
from proto.networking.networks import OverlayPeer

_TEXT = b"swarm peer"
_KINDS = {4: (socket.AF_INET, socket.IPPROTO_ICMP), 6: (socket.AF_INET6, socket.IPPROTO_ICMPV6)}
_READ_MAX = 1024


async def ping_peers(peers: Sequence[OverlayPeer], mesh_link: str, seconds: float) -> set[NodeID]:
    """Return the peers that answer within some seconds.

    They are asked at their own addresses, and through the routing mesh if the node has its link,
    since a provider's firewall that drops ICMP has to pass VXLAN.

    Raises:
        OSError: the kernel refused a socket.
    """
    ways: dict[tuple[int, str], dict[str, NodeID]] = {}
    has_mesh = _has_link(mesh_link)
    for peer in peers:
        address = ipaddress.ip_address(peer.address)
        ways.setdefault((address.version, ""), {})[str(address)] = peer.node_id
        if has_mesh and peer.mesh_address:
            ways.setdefault((4, mesh_link), {})[peer.mesh_address] = peer.node_id
    answered: set[NodeID] = set()

    def read(sock: socket.socket, version: int, hosts: dict[str, NodeID]) -> None:
        with contextlib.suppress(BlockingIOError):
            for _ in range(_READ_MAX):
                data, sender = sock.recvfrom(256)
                if sender[0] in hosts and is_pong(version, data, _TEXT):
                    answered.add(hosts[sender[0]])

    loop = asyncio.get_running_loop()
    with contextlib.ExitStack() as stack:
        for (version, link), hosts in ways.items():
            family, protocol = _KINDS[version]
            kind = socket.SOCK_RAW | socket.SOCK_NONBLOCK
            sock = stack.enter_context(socket.socket(family, kind, protocol))
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, link.encode())
            loop.add_reader(sock.fileno(), read, sock, version, hosts)
            stack.callback(loop.remove_reader, sock.fileno())
            stack.callback(read, sock, version, hosts)  # The event loop may have been late.
            for host in hosts:
                with contextlib.suppress(OSError):  # Without a route, the peer is unreachable.
                    sock.sendto(write_ping(version, 0, _TEXT), (host, 0))
        await asyncio.sleep(seconds)
    return answered


def _has_link(name: str) -> bool:
    try:
        return bool(socket.if_nametoindex(name))
    except OSError:
        return False

"""What the containers of authors without `host.access` may reach beyond the default. Pure.

By default they reach no link-local address, and at the nodes only DNS, routes and published ports.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from proto.access.collections import ancestors
from proto.errors import InvalidError
from proto.ids import NodeID
from proto.parsing.address import METADATA_ADDRESSES, PORT_MAX
from proto.text import quoted

NODES = "nodes"
"""The destination that stands for all addresses of all nodes."""
LINK_LOCAL = tuple(map(ipaddress.ip_network, ("169.254.0.0/16", "fe80::/10", *METADATA_ADDRESSES)))
DESTINATIONS_MAX = 64
"""Of one service or collection."""
_WITH_PORTS = re.compile(r"(?:\[([^\]]+)\]|([^:]+)):([0-9]{1,5})(?:-([0-9]{1,5}))?")


class Destination(NamedTuple):
    """Addresses that an administrator has allowed.

    Attributes:
        network: None for the nodes.
        ports: the first and the last; None for all.
    """

    network: ipaddress.IPv4Network | ipaddress.IPv6Network | None
    ports: tuple[int, int] | None

    @property
    def is_link_local(self) -> bool:
        """Whether it has only link-local or metadata addresses."""
        own = self.network
        return own is not None and any(own[0] in net and own[-1] in net for net in LINK_LOCAL)


def parse_destination(text: str) -> Destination:
    """Read `nodes`, an address or a subnet, with an optional port or range of ports.

    Raises:
        InvalidError: it is none of these.
    """
    host, ports = text, None
    if match := _WITH_PORTS.fullmatch(text):
        host, ports = match[1] or match[2], (int(match[3]), int(match[4] or match[3]))
    error = InvalidError(
        f"invalid destination {quoted(text)}: use nodes, an IP address or a subnet, each with an "
        "optional port, such as nodes:5432, 169.254.169.254 or [fd00::1]:8000-8010"
    )
    if "%" in host or (ports is not None and not 1 <= ports[0] <= ports[1] <= PORT_MAX):
        raise error
    try:
        return Destination(None if host == NODES else ipaddress.ip_network(host), ports)
    except ValueError:
        raise error from None


class ReachPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """What the leader tells all nodes. A node that has never got it closes no port of a node.

    Attributes:
        allowed: destinations, by the path of a collection or the ID of a service.
        addresses: those of all nodes, as subnets.
        mesh: the IPv4 subnet of the nodes' links to each other, where nothing is published.
        ports: those that are published anywhere, as protocol, first and last.
        programs: the nodes' programs that keep such a port, as address, protocol and port.
        proxy_ports: the TCP ports of the HTTPS proxy.
        without_proxy: the nodes on which they are not the proxy's.
    """

    allowed: Mapping[str, tuple[str, ...]] = {}
    addresses: tuple[str, ...] = ()
    mesh: str = ""
    ports: tuple[tuple[str, int, int], ...] = ()
    programs: tuple[tuple[str, str, int], ...] = ()
    proxy_ports: tuple[int, ...] = ()
    without_proxy: tuple[NodeID, ...] = ()

    def list_allowed(self, collection: str, service_id: str = "") -> tuple[str, ...]:
        """Return the destinations of a container, sorted; a collection's apply to all below it."""
        keys = (service_id, *ancestors(collection))
        return tuple(sorted({text for key in keys for text in self.allowed.get(key, ())}))

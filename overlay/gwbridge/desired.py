"""The desired state of the node's network, without published ports, which are in `rules`.

Pure values. The desired state is small: one bridge with one address, settings of its network
namespace, the base chains, and a link for each live container. Everything else that this daemon has
created in the kernel is removed.
"""

from __future__ import annotations

import ipaddress

import msgspec

from overlay.instance import Instance
from overlay.names import mac_of
from proto.ids import ContainerID


class Desired(msgspec.Struct, frozen=True, kw_only=True):
    """The desired state of one node.

    Attributes:
        gateway: the bridge's address and network.
        live: containers whose attachments are to be kept.
    """

    gateway: ipaddress.IPv4Interface
    live: frozenset[ContainerID]

    @property
    def mac(self) -> str:
        """The bridge's link address."""
        return mac_of(self.gateway.ip)


def kernel_settings(instance: Instance) -> tuple[tuple[str, str], ...]:
    """Return paths below /proc/sys and their values; those the kernel lacks are left out."""
    bridge = instance.bridge
    return (
        # Containers reach the outside, and the outside published ports.
        ("net/ipv4/ip_forward", "1"),
        # A container cannot send with an address that is not behind the bridge. A host with
        # `all.rp_filter` 2 overrides this, so chain `sw_raw` checks the same.
        (f"net/ipv4/conf/{bridge}/rp_filter", "1"),
        # 127.0.0.1 of the node reaches published ports; chain `sw_raw` keeps everybody else out.
        (f"net/ipv4/conf/{bridge}/route_localnet", "1"),
    )

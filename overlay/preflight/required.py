"""Tries the node's real rules in a scratch network namespace, which ends with its thread.

The texts come from the functions that write the rules in force, with example addresses and ports.
This module has those that every cluster needs; `optional` has the others.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from overlay.api import PublishedPort
from overlay.gwbridge import ipv6_rules, rules
from overlay.gwbridge.links import has_ipv6
from overlay.instance import Instance
from overlay.kernel import netns
from overlay.kernel import rtnetlink as rt
from overlay.kernel.netlink import NetlinkSocket
from overlay.kernel.nft import Nft, NftError, closing_soon, open_nft
from overlay.loadbalancer import service_rules
from overlay.ports import mesh_rules
from overlay.vxlan import underlay_rules
from proto.errors import RuntimeFailedError, reason_of
from proto.ids import NodeID
from proto.networking.networks import OverlayPeer

GATEWAY = ipaddress.IPv4Interface("172.18.0.1/16")
BACKENDS = ("172.18.0.2", "172.18.0.3")
PEER = OverlayPeer(
    node_id=NodeID("trial"), address="192.0.2.1", mesh_address="198.18.0.1", is_proxy=True
)
ROUTE = mesh_rules.PortRoute(
    1, ((PEER.mesh_address, 1),), is_masqueraded=True, address=PEER.address
)
_LOOPBACK_INDEX = 1


class RuleTrial(NamedTuple):
    """Rules to try: what they are for, and a function that writes them."""

    purpose: str
    write: Callable[[Nft], object]


def from_text(purpose: str, *texts: str) -> RuleTrial:
    """Return the trial that runs some texts as one transaction."""
    return RuleTrial(purpose, lambda nft: nft.run("".join(texts)))


def list_required(instance: Instance, *, has_mesh: bool) -> Iterator[RuleTrial]:
    """Yield the rules without which services have no network on this kernel."""
    ports = rules.check_ports(
        PublishedPort(published_port=number, protocol="tcp", target_port=80, backends=backends)
        for number, backends in ((80, BACKENDS), (81, ()))
    )
    yield from_text(
        "published ports",
        rules.base(instance, GATEWAY.network).text,
        *rules.port_changes(instance, {}, ports, ()),
        ipv6_rules.table_text(instance, GATEWAY, ports)[1] if has_ipv6() else "",
    )
    yield from_text(
        "overlay networks",
        underlay_rules.table_text(instance, instance.data_path_port),
        underlay_rules.nodes_text(instance, [PEER.address], [PEER.address]),
        underlay_rules.encrypted_text(instance, [4096, 4097]),
        underlay_rules.confined_text(instance, BACKENDS),
    )
    services = service_rules.changes({}, {"10.0.1.2": BACKENDS, "10.0.1.3": ()})
    yield from_text("VIPs", service_rules.table_text(), *(change.text() for change in services))
    if has_mesh:
        yield from_text(
            "the routing mesh",
            mesh_rules.table_text(instance),
            mesh_rules.peers_text(instance, [PEER]),
            *mesh_rules.port_changes(instance, {}, {(80, "tcp"): ROUTE}),
        )


def try_rules(instance: Instance, trials: Iterable[RuleTrial]) -> dict[str, str]:
    """Return a sentence for each purpose whose rules fail. The calling thread must end afterwards.

    Raises:
        RuntimeFailedError: nftables cannot be used at all.
    """
    failures = {}
    try:
        netns.enter_new_namespace()
        with NetlinkSocket() as route:
            # A chain of the mesh needs a link of that name.
            route.request(rt.rename(_LOOPBACK_INDEX, instance.mesh_link))
        with closing_soon(open_nft()) as nft:
            for purpose, write in trials:
                try:
                    write(nft)
                except NftError as error:
                    failures[purpose] = (
                        f"nftables {nft.read_version()} rejects the rules for {purpose}: "
                        f"{error.reason}"
                    )
    except OSError as error:
        raise RuntimeFailedError(f"cannot try the node's rules: {reason_of(error)}") from error
    return failures

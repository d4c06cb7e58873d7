"""What in a node's kernel differs from the cluster's state, for people. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping

from overlay.kernel.neighbours import Entries
from overlay.loadbalancer.service_rules import Services
from proto.networking.examination import KernelDifference
from proto.networking.networks import OverlayNetwork

_MAC_BYTES = 6


def of_entries(present: Entries, desired: Entries) -> list[KernelDifference]:
    """Compare the entries of a network's VXLAN device.

    A forwarding entry is named after the IP address that has its link address, if there is one.
    """
    holders = {mac: key for key, mac in (*present.items(), *desired.items()) if _is_address(key)}
    return [
        KernelDifference(
            kind="neighbour" if _is_address(key) else "forwarding",
            subject=_text(holders.get(key, key)),
            found=_text(present.get(key, b"")),
            wanted=_text(desired.get(key, b"")),
        )
        for key in sorted({**present, **desired})
        if present.get(key) != desired.get(key)
    ]


def of_services(
    container_id: str,
    network: OverlayNetwork,
    present: Services | None,
    desired: Mapping[str, tuple[str, ...]],
) -> list[KernelDifference]:
    """Compare the virtual addresses that a container reaches on a network.

    Args:
        container_id: the container.
        network: the network; the rules of a container are for all its networks.
        present: what the kernel has; None if the rules are gone or were changed by hand.
        desired: what it is to have of this network.
    """
    if present is None:
        return [KernelDifference(kind="service", subject="", where=container_id)]
    subnets = [ipaddress.ip_network(subnet.cidr) for subnet in network.subnets]
    on_network = {
        address: slots
        for address, slots in present.items()
        if any(ipaddress.ip_address(address) in subnet for subnet in subnets)
    }
    return [
        KernelDifference(
            kind="service",
            subject=address,
            where=container_id,
            found=_backends(on_network.get(address)),
            wanted=_backends(desired.get(address)),
        )
        for address in sorted({**on_network, **desired})
        if _backends(on_network.get(address)) != _backends(desired.get(address))
    ]


def _backends(slots: tuple[str, ...] | None) -> str:
    """Write the backends of a virtual address, in any order; "" if the address is unknown."""
    return "" if slots is None else ", ".join(sorted(slots)) or "no task"


def _is_address(key: bytes) -> bool:
    return len(key) != _MAC_BYTES


def _text(packed: bytes) -> str:
    """Write a packed IP or link address; "" for none."""
    if not packed:
        return ""
    return str(ipaddress.ip_address(packed)) if _is_address(packed) else packed.hex(":")

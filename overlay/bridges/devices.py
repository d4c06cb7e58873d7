"""Creates, repairs and removes user-defined bridges, and the veth pairs of their containers.

Everything here blocks, and runs in a thread that ends afterwards (see `netns.in_new_thread`).
Functions create only what is missing, so the same calls also repair. Aliases say whose a link is.
That of a veth is written last: a port without it is a leftover of a killed daemon.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

import msgspec

from overlay.bridges.options import NAME, Bridge
from overlay.gwbridge import links
from overlay.instance import Instance
from overlay.kernel import netns
from overlay.kernel import rtnetlink as rt
from overlay.kernel.netlink import NetlinkSocket
from overlay.names import mac_of
from proto.errors import ConflictError, InvalidError
from proto.ids import ContainerID, NetworkID
from proto.networking.mtu import MTU_IPV6_MIN

_SYSCTL = Path("/proc/sys/net")
_IPV6 = 6


class BridgePort(msgspec.Struct, frozen=True, kw_only=True):
    """A container's interface on a bridge.

    Attributes:
        interface: its name inside the container.
        is_published: whether the container has published ports, to which it may connect itself.
    """

    container_id: ContainerID
    network_id: NetworkID
    interface: str = ""
    addresses: tuple[rt.Interface, ...] = ()
    mac: str = ""
    is_published: bool = False

    @property
    def name(self) -> str:
        """The name of the veth's end on the node; network managers leave `veth*` alone."""
        digest = hashlib.sha256(f"{self.container_id} {self.network_id}".encode())
        return f"veth{digest.hexdigest()[:11]}"


class HostState(msgspec.Struct, frozen=True):
    """The node's links by name, and their addresses by index."""

    links: Mapping[str, rt.Link]
    addresses: Mapping[int, list[rt.Interface]]


def observe(route: NetlinkSocket) -> HostState:
    """Read the node's links and addresses."""
    found: list[rt.Address | rt.Address6] = [
        *map(rt.parse_address, route.dump(rt.list_addresses()))
    ]
    if links.has_ipv6():
        found += map(rt.parse_address6, route.dump(rt.list_addresses6()))
    addresses: dict[int, list[rt.Interface]] = {}
    for address in found:
        addresses.setdefault(address.index, []).append(address.interface)
    return HostState(links.links_by_name(route), addresses)


def _bridge_alias(instance: Instance, network_id: str) -> str:
    return f"swarm bridge {instance.suffix} {network_id}"


def _port_prefix(instance: Instance) -> str:
    return f"swarm port {instance.suffix} "


def _port_alias(instance: Instance, port: BridgePort) -> str:
    return f"{_port_prefix(instance)}{port.container_id} {port.network_id}"


def refuse_conflict(instance: Instance, bridge: Bridge, host: HostState) -> None:
    """Refuse a bridge that would take the name or the subnet of another interface.

    Raises:
        ConflictError: naming that interface.
        InvalidError: the network needs IPv6, which the kernel lacks.
    """
    link = host.links.get(bridge.name)
    if link is not None and link.alias == _bridge_alias(instance, bridge.network_id):
        return
    if link is not None:
        raise ConflictError(
            f"cannot create the bridge of network {bridge.network}: an interface named "
            f"{bridge.name} exists on this node; delete it, or choose another name with {NAME}"
        )
    own = [subnet for subnet in bridge.subnets if subnet.is_assigned and not subnet.is_derived]
    if not links.has_ipv6() and any(subnet.gateway.version == _IPV6 for subnet in own):
        raise InvalidError(f"network {bridge.network} needs IPv6, which this node's kernel lacks")
    for other in host.links.values():
        for address in host.addresses.get(other.index, ()):
            for subnet in (subnet.gateway.network for subnet in own):
                if subnet.version == address.version and subnet.overlaps(address.network):
                    raise ConflictError(
                        f"subnet {subnet} of network {bridge.network} overlaps with the address "
                        f"{address} of interface {other.name}: use another subnet"
                    )


def ensure_bridge(
    instance: Instance, bridge: Bridge, host: HostState, route: NetlinkSocket
) -> tuple[int, bool]:
    """Create what is missing of a bridge; return its index, and whether anything was missing.

    Raises:
        ConflictError, InvalidError: see `refuse_conflict`.
        OSError: the kernel refused.
    """
    refuse_conflict(instance, bridge, host)
    link = host.links.get(bridge.name)
    if link is None:
        # One batch, so that a killed daemon leaves no bridge without its alias.
        route.request(
            rt.create_bridge(bridge.name, mac_of(bridge.subnets[0].gateway.ip), bridge.mtu),
            rt.set_alias(bridge.name, _bridge_alias(instance, bridge.network_id)),
            rt.set_group(bridge.name, rt.BRIDGE_GROUP),
        )
    index = links.index_of(route, bridge.name) if link is None else link.index
    wanted = usable(subnet.gateway for subnet in bridge.subnets if subnet.is_assigned)
    missing = [address for address in wanted if address not in host.addresses.get(index, ())]
    is_changed = _set("ipv4/ip_forward", "1")
    # The node's 127.0.0.1 reaches published ports; chain `sw_raw` keeps containers out of it.
    is_changed |= _set(f"ipv4/conf/{bridge.name}/route_localnet", "1")
    # The loose mode overrides a strict one for the whole host; `rules` checks the sources.
    is_changed |= _set(f"ipv4/conf/{bridge.name}/rp_filter", "2")
    if link is not None and link.is_up and link.group == rt.BRIDGE_GROUP and not missing:
        return index, is_changed
    if any(address.version == _IPV6 for address in wanted):
        links.allow_ipv6(bridge.name)
        links.enable_ipv6_forwarding()
    else:
        # Containers must not reach the node by a link-local address, or be its router.
        _set(f"ipv6/conf/{bridge.name}/disable_ipv6", "1")
    route.request(
        rt.set_group(bridge.name, rt.BRIDGE_GROUP),
        *(rt.add_address(index, address) for address in missing),
        rt.bring_up(index),
    )
    return index, True


def usable(addresses: Iterable[rt.Interface]) -> list[rt.Interface]:
    """Leave out IPv6 addresses if the kernel runs without IPv6."""
    return [address for address in addresses if address.version != _IPV6 or links.has_ipv6()]


def bridge_names(instance: Instance) -> list[str]:
    """Return the names of this daemon's bridges that the kernel has."""
    with NetlinkSocket() as route:
        found = links.links_by_name(route).values()
    return sorted(link.name for link in found if link.alias.startswith(_bridge_alias(instance, "")))


def stale_bridges(instance: Instance, bridges: Iterable[Bridge], host: HostState) -> list[str]:
    """Return the names of this daemon's bridges whose networks do not exist any more."""
    wanted = {(bridge.name, _bridge_alias(instance, bridge.network_id)) for bridge in bridges}
    prefix = _bridge_alias(instance, "")
    return [
        link.name
        for link in host.links.values()
        if link.alias.startswith(prefix) and (link.name, link.alias) not in wanted
    ]


def stale_ports(instance: Instance, ports: Iterable[BridgePort], host: HostState) -> list[str]:
    """Return the names of this daemon's veths that are unfinished, or not among `ports`."""
    wanted = {_port_alias(instance, port) for port in ports}
    prefix = _bridge_alias(instance, "")
    bridges = {link.index for link in host.links.values() if link.alias.startswith(prefix)}
    return [
        link.name
        for link in host.links.values()
        if (link.alias.startswith(_port_prefix(instance)) and link.alias not in wanted)
        or (link.master in bridges and not link.alias and link.group == rt.LINK_GROUP)
    ]


def finished_link(instance: Instance, port: BridgePort, host: HostState) -> rt.Link | None:
    """Return the node's end of a container's veth, if it is complete."""
    link = host.links.get(port.name)
    return link if link is not None and link.alias == _port_alias(instance, port) else None


def enslave(port: BridgePort, bridge: Bridge, bridge_index: int) -> rt.Message:
    """Write the request that makes a veth a port; with a small MTU the kernel gives it no IPv6."""
    has_ipv6 = links.has_ipv6() and bridge.mtu >= MTU_IPV6_MIN
    return rt.enslave(port.name, bridge_index, has_ipv6=has_ipv6)


def finish_port(
    instance: Instance, bridge: Bridge, port: BridgePort, *, is_filtered: bool
) -> rt.Message:
    """Write the request that completes a port.

    Args:
        instance: the daemon's.
        bridge: the port's.
        port: the port.
        is_filtered: whether `br_netfilter` is active; see `overlay.gwbridge.isolation_rules`.
    """
    return rt.finish_port(
        port.name,
        _port_alias(instance, port),
        is_isolated=not bridge.has_icc,
        is_filtered=is_filtered and not bridge.has_icc,
        is_hairpin=is_filtered and port.is_published,
    )


def connect(
    port: BridgePort, bridge: Bridge, bridge_index: int, namespace: Path, finish: rt.Message
) -> None:
    """Create a container's interface on a bridge, without routes beyond its subnets.

    Raises:
        OSError: the kernel refused; the caller removes what exists of the veth.
    """
    with contextlib.ExitStack() as stack:
        host = stack.enter_context(NetlinkSocket())
        home = netns.open_own_namespace()
        stack.callback(os.close, home)
        links.delete_links(host, [port.name])  # An earlier attempt may have left it.
        netns.enter_namespace(namespace)
        stack.callback(netns.enter_namespace, home)
        own = netns.open_own_namespace()
        stack.callback(os.close, own)
        inside = stack.enter_context(NetlinkSocket())
        host.request(
            rt.create_veth(
                port.name,
                peer=port.interface,
                peer_mac=port.mac,
                peer_namespace=own,
                mtu=bridge.mtu,
            ),
            enslave(port, bridge, bridge_index),
        )
        addresses = usable(port.addresses)
        if _is_ipv6_turned_off():
            addresses = [address for address in addresses if address.version != _IPV6]
        # The address may have had another MAC address before, which neighbours still remember.
        _set(f"ipv4/conf/{port.interface}/arp_notify", "1")
        ipv6 = [address.ip for address in addresses if address.version == _IPV6]
        if ipv6:
            links.allow_ipv6(port.interface)
            _set(f"ipv6/conf/{port.interface}/ndisc_notify", "1")
        index = links.index_of(inside, port.interface)
        inside.request(
            *(rt.add_address(index, address) for address in addresses), rt.bring_up(index)
        )
        host.request(finish)
        links.wait_for_carrier((host, port.name), (inside, port.interface), (host, bridge.name))
        for address in ipv6:
            links.wait_for_address(inside, address)


def _is_ipv6_turned_off() -> bool:
    """Tell whether a container's user has set `disable_ipv6`; we never do on its loopback."""
    setting = _SYSCTL / "ipv6/conf/lo/disable_ipv6"
    return setting.exists() and setting.read_text().strip() == "1"


def disconnect(ports: Collection[BridgePort]) -> None:
    """Remove the interfaces of containers, and the tracked connections to their published ports.

    Raises:
        OSError: the kernel refused.
    """
    links.delete_promptly([port.name for port in ports])
    # A UDP client that keeps sending would never reach the next container with the port.
    served = {address.ip for port in ports if port.is_published for address in port.addresses}
    if served:
        links.forget_connections(served)


def _set(path: str, value: str) -> bool:
    """Write a setting if the kernel has it and it differs; return whether it did."""
    with contextlib.suppress(FileNotFoundError):
        if (_SYSCTL / path).read_text().strip() != value:
            (_SYSCTL / path).write_text(value)
            return True
    return False

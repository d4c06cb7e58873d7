"""Creates overlay networks, and the links of containers into them.

A network's part on this node is a namespace with a bridge and a VXLAN device, which each container
on the network has a link to. Everything here blocks for some milliseconds and is called in threads
that end afterwards (see `netns.in_new_thread`), since it goes from namespace to namespace.
Functions create only what is missing, so that the same calls also repair. A thread is afterwards in
whichever namespace it was in last.
"""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import os
import socket
import time
from collections.abc import Collection, Sequence
from pathlib import Path

import msgspec

from overlay import names
from overlay.api import Attachment
from overlay.gwbridge.links import (
    add_ipv6,
    delete_links,
    index_of,
    keep_half_closed,
    links_by_name,
    read_entries,
    rules_generation,
    wait_for_carrier,
    wait_for_ipv6,
)
from overlay.kernel import neighbours, netns
from overlay.kernel import rtnetlink as rt
from overlay.kernel.conntrack import NETLINK_NETFILTER
from overlay.kernel.netlink import NetlinkError, NetlinkSocket
from overlay.kernel.nft import Nft, NftError, closing_soon, open_nft
from overlay.loadbalancer import service_rules
from overlay.macvlan import devices
from overlay.vxlan import forwarding
from proto.errors import ConflictError
from proto.ids import ContainerID, NetworkID
from proto.networking.networks import ParentLink

_SYSCTL = Path("/proc/sys/net")
# Namespaces that a killed daemon removed give their identifiers back when the kernel comes to it.
_IDENTIFIER_ATTEMPTS_MAX = 25
_IDENTIFIER_PAUSE_SECONDS = 0.02
# The generation of the rules in a new namespace, raised by every transaction.
_NO_RULES_YET = 1
# A new table with more services than this is filled by netlink messages, which are faster.
_SERVICES_AS_TEXT_MAX = 8
# A routing table of containers, for what they send from their address on the NAT bridge.
_BRIDGE_ROUTES = 1000


class Segment(msgspec.Struct, frozen=True, kw_only=True):
    """A network's part on this node.

    Attributes:
        mtu: the largest packet of its links.
        local: the node's address towards the others; 0.0.0.0 or :: if their routes decide.
        port: UDP port of VXLAN.
        has_ipv6: whether its links need IPv6's minimum MTU, even if VXLAN packets are then
            fragmented.
    """

    network_id: NetworkID
    namespace: Path
    vni: int
    mtu: int
    local: rt.IPAddress
    port: int
    has_ipv6: bool = False


class Entrance(msgspec.Struct, frozen=True, kw_only=True):
    """A container's link into a network.

    Attributes:
        namespace: the network's, where the other end of the link is; not used with a parent link.
        parent: the link of the node on which the container's link stands; None for a link into the
            namespace.
        gateways: by which the container leaves the network with a parent link; empty if it has
            another way out, or none.
        is_cut_off: whether the parent link is gone, and the container's with it.
        other_subnets: those of the network in which the container has no address; they are on the
            same link.
    """

    place: names.Place
    namespace: Path
    mtu: int
    parent: ParentLink | None = None
    gateways: tuple[rt.IPAddress, ...] = ()
    is_cut_off: bool = False
    other_subnets: tuple[ipaddress.IPv4Network, ...] = ()


class FoundNetwork(msgspec.Struct, frozen=True, kw_only=True):
    """What a namespace of a network holds; without a finished bridge there is no network ID."""

    network_id: NetworkID | None
    vni: int
    places: tuple[names.Place, ...]


def ensure_segment(segment: Segment, home: int) -> int:
    """Make a network's namespace, bridge and VXLAN device where they are missing or differ.

    Args:
        segment: what is to be.
        home: descriptor of the node's own network namespace, where VXLAN's UDP socket is.

    Returns:
        The MTU of the network's links.

    Raises:
        ConflictError: something else on the node has the VXLAN identifier or the port.
        OSError: the kernel refused.
    """
    netns.enter_namespace(home)
    with NetlinkSocket() as host:
        mtu = segment.mtu
        if segment.has_ipv6:
            mtu = max(mtu, neighbours.IPV6_MTU_MIN)
        if netns.is_pinned(segment.namespace):
            netns.enter_namespace(segment.namespace)
        else:
            netns.unpin(segment.namespace)
            netns.enter_new_namespace()
            netns.pin(segment.namespace)
            _prepare_namespace()
        with NetlinkSocket() as inside:
            _ensure_devices(segment, mtu, host, inside)
    return mtu


def _prepare_namespace() -> None:
    # Nothing in it has an address: containers do, behind the bridge.
    _set("ipv6/conf/default/disable_ipv6", "1")
    _set("ipv6/conf/all/disable_ipv6", "1")
    # Bridged frames pass no rules of IP.
    for family in ("ip", "ip6", "arp"):
        _set(f"bridge/bridge-nf-call-{family}tables", "0")


def _ensure_devices(segment: Segment, mtu: int, host: NetlinkSocket, inside: NetlinkSocket) -> None:
    links = links_by_name(inside)
    device = names.vxlan_name(segment.vni)
    if device in links and not neighbours.is_using_port(links[device], segment.port):
        delete_links(inside, [device])
        del links[device]
    if device in links and not neighbours.is_sending_from(links[device], segment.local):
        inside.request(neighbours.move_vxlan(links[device].index, segment.local))
    if names.NETWORK_BRIDGE not in links:
        inside.request(rt.create_bridge(names.NETWORK_BRIDGE, "", mtu))
    if device not in links:
        own = netns.open_own_namespace()
        try:
            _create_vxlan(segment, mtu, host, own)
        finally:
            os.close(own)
        # It answers neighbour solicitations, without an address of its own.
        _set(f"ipv6/conf/{device}/addr_gen_mode", "1")
        _set(f"ipv6/conf/{device}/disable_ipv6", "0")
    links = links_by_name(inside)
    bridge = links[names.NETWORK_BRIDGE]
    changes = [
        rt.set_mtu(link.index, mtu)
        for link in links.values()
        if link.mtu != mtu and link.group == rt.LINK_GROUP
    ]
    if links[device].master != bridge.index:
        changes.append(rt.enslave(device, bridge.index, has_ipv6=False))
    changes += [rt.bring_up(link.index) for link in (links[device], bridge) if not link.is_up]
    alias = names.network_alias(segment.network_id, segment.vni)
    if bridge.alias != alias:
        changes.append(rt.set_alias(bridge.name, alias))
    try:
        inside.request(*changes)
    except NetlinkError as error:
        if error.errno == errno.EADDRINUSE:
            raise ConflictError(
                f"another program on this node uses UDP port {segment.port}, which overlay "
                'networks need; stop it ("ss -ulpn" shows it) or set another data path port'
            ) from error
        raise


def _create_vxlan(segment: Segment, mtu: int, host: NetlinkSocket, namespace: int) -> None:
    name = names.vxlan_name(segment.vni)
    message = neighbours.create_vxlan(
        name,
        vni=segment.vni,
        local=segment.local,
        port=segment.port,
        mtu=mtu,
        namespace=namespace,
    )
    for attempt in range(1, _IDENTIFIER_ATTEMPTS_MAX + 1):
        try:
            host.request(message)
        except NetlinkError as error:
            if error.errno != errno.EEXIST:
                raise
            if attempt == _IDENTIFIER_ATTEMPTS_MAX:
                raise ConflictError(
                    f"VXLAN network identifier {segment.vni} is in use on this node by a device "
                    'that swarm did not create; remove it ("ip -d link show type vxlan" lists '
                    "them)"
                ) from error
            time.sleep(_IDENTIFIER_PAUSE_SECONDS)
        else:
            return


def join(
    attachment: Attachment, entrances: Sequence[Entrance], home: int, *, is_internal: bool
) -> None:
    """Make a container's links into its networks where they are missing.

    `eth0` leads into the first network, further ones follow; the link to the node's NAT bridge
    comes last.

    Args:
        attachment: the container's place on the NAT bridge.
        entrances: one for each network, in order.
        home: descriptor of the node's own network namespace.
        is_internal: whether the container has no way out by the NAT bridge: then there is no
            default route there.

    Raises:
        OSError: the kernel refused.
    """
    container = Path(attachment.netns_path)
    netns.enter_namespace(container)
    own = netns.open_own_namespace()
    try:
        with NetlinkSocket() as inside:
            is_moved, interface = False, None
            if not attachment.is_managed:
                interface = ipaddress.IPv4Interface((attachment.address, attachment.prefix_length))
                taken = {names.inner_name(entrance.place) for entrance in entrances}
                name = next(f"eth{n}" for n in range(len(taken) + 1) if f"eth{n}" not in taken)
                is_moved = _put_bridge_last(
                    inside, name, interface, attachment, is_internal=is_internal
                )
            for entrance in entrances:
                if entrance.parent is None:
                    _ensure_entrance(entrance, inside, own, container)
                elif not entrance.is_cut_off:
                    _ensure_upon(entrance.parent, entrance, inside, (own, home), container)
            if interface is None:
                return
            has_parent = any(entrance.parent for entrance in entrances)
            if not is_internal and (has_parent or not attachment.is_wanted):
                _answer_by_bridge(inside, interface, attachment)
            if is_moved:
                wait_for_ipv6(inside, interface)
    finally:
        os.close(own)


def _put_bridge_last(
    inside: NetlinkSocket,
    name: str,
    interface: ipaddress.IPv4Interface,
    attachment: Attachment,
    *,
    is_internal: bool,
) -> bool:
    """Rename the link to the NAT bridge, unless it is named so already; tell whether it was."""
    gateway = ipaddress.IPv4Address(attachment.gateway)
    link = next((one for one in links_by_name(inside).values() if one.mac == attachment.mac), None)
    if link is None or link.name == name:
        return False
    # Before Linux 6.2 only a link that is down can be renamed.
    inside.request(
        rt.take_down(link.index),
        rt.rename(link.index, name),
        rt.add_neighbour_route(gateway, link.index),
    )
    if not is_internal:
        inside.request(rt.add_default_route(gateway, link.index))
    # A link that is taken down loses its IPv6 address.
    add_ipv6(inside, name, interface, None if is_internal else gateway)
    wait_for_carrier((inside, name))
    return True


def _answer_by_bridge(
    inside: NetlinkSocket, interface: ipaddress.IPv4Interface, attachment: Attachment
) -> None:
    """Have answers from the address on the NAT bridge leave by it, whoever they are for.

    A client's address may lie in the subnet of one of the container's networks. Answers by that
    network would be lost, or come from another address than the published port that was asked.
    """
    gateway = ipaddress.IPv4Address(attachment.gateway)
    requests = [
        rt.add_default_route(gateway, link.index, _BRIDGE_ROUTES)
        for link in links_by_name(inside).values()
        if link.mac == attachment.mac and link.is_up
    ]
    for error in inside.attempt([*requests, rt.add_source_rule(interface.ip, _BRIDGE_ROUTES)]):
        # A container with the right to do so may have removed its route to the gateway.
        if error.errno not in {errno.EEXIST, errno.ENETUNREACH}:
            raise error


def _ensure_entrance(
    entrance: Entrance, inside: NetlinkSocket, container_namespace: int, container: Path
) -> None:
    place = entrance.place
    outer, inner = names.link_name(place.container_id), names.inner_name(place)
    alias = names.endpoint_alias(place)
    netns.enter_namespace(entrance.namespace)
    with NetlinkSocket() as network:
        bridge = index_of(network, names.NETWORK_BRIDGE)
        link, far_end = _link_named(network, outer), _link_named(inside, inner)
        if link is not None and (link.alias != alias or far_end is None):
            delete_links(network, [outer])
            link = None
        if link is None:
            veth = rt.create_veth(
                outer,
                peer=inner,
                peer_mac=place.link_address,
                peer_namespace=container_namespace,
                mtu=entrance.mtu,
            )
            network.request(veth)
            _equip_far_end(place, inside, inner, container)
        elif far_end is not None and far_end.mtu != entrance.mtu:
            inside.request(rt.set_mtu(far_end.index, entrance.mtu))
        if link is None or link.master != bridge or not link.is_up:
            network.request(
                rt.enslave(outer, bridge, has_ipv6=False),
                neighbours.pin_to_port(index_of(network, outer), place.link_address),
                rt.finish_port(outer, alias, is_isolated=False),
            )
            wait_for_carrier((network, outer), (inside, inner), (network, names.NETWORK_BRIDGE))
    if entrance.other_subnets:
        index = index_of(inside, inner)
        routes = [rt.append_route(subnet, index) for subnet in entrance.other_subnets]
        for error in inside.attempt(routes):
            # A container with the right to do so may have taken its link down.
            if error.errno not in {errno.EEXIST, errno.ENETDOWN}:
                raise error


def _link_named(route: NetlinkSocket, name: str) -> rt.Link | None:
    try:
        (body,) = route.request(rt.get_link(name))
    except NetlinkError as error:
        if error.errno != errno.ENODEV:
            raise
        return None
    return rt.parse_link(body)


def _ensure_upon(
    parent: ParentLink,
    entrance: Entrance,
    inside: NetlinkSocket,
    namespaces: tuple[int, int],
    container: Path,
) -> None:
    """Make a container's link on top of a parent link.

    `namespaces` are descriptors of the container's and the node's.
    """
    place = entrance.place
    name = names.inner_name(place)
    link = links_by_name(inside).get(name)
    if link is not None and link.kind == parent.driver and not devices.is_complete(link, place):
        delete_links(inside, [name])
        link = None
    if link is None:
        devices.connect(place, parent, inside, *namespaces)
        try:
            _equip_far_end(place, inside, name, container)
        except NetlinkError as error:
            devices.refuse_taken(error, parent, place.link_address)
            raise
        wait_for_carrier((inside, name))
        inside.request(rt.set_alias(name, names.endpoint_alias(place)))
    index = index_of(inside, name)
    inside.request(*(rt.add_default_route(gateway, index) for gateway in entrance.gateways))


def _equip_far_end(place: names.Place, inside: NetlinkSocket, name: str, container: Path) -> None:
    netns.enter_namespace(container)
    if any(interface.version == _IPV6 for interface in place.interfaces):
        _set("ipv6/conf/lo/disable_ipv6", "0")
        # Nobody on the network tells where the way out is.
        _set(f"ipv6/conf/{name}/accept_ra", "0")
        _set(f"ipv6/conf/{name}/disable_ipv6", "0")
    index = index_of(inside, name)
    inside.request(
        *(rt.add_address(index, interface) for interface in place.interfaces),
        rt.bring_up(index),
    )


_IPV6 = 6


def leave(namespace: Path, containers: Sequence[ContainerID]) -> None:
    """Remove the links of containers into one network.

    Raises:
        OSError: the kernel refused.
    """
    if containers and netns.is_pinned(namespace):
        netns.enter_namespace(namespace)
        with NetlinkSocket() as network:
            delete_links(network, [names.link_name(one) for one in containers])


def abandon(namespace: Path) -> int | None:
    """Unmount a network's namespace, if there is one.

    Returns:
        A descriptor of it for `demolish`, so that its links go even if something else keeps it.

    Raises:
        OSError: the file could not be removed.
    """
    descriptor = None
    if netns.is_pinned(namespace):
        descriptor = os.open(namespace, os.O_RDONLY | os.O_CLOEXEC)
    netns.unpin(namespace)
    return descriptor


def demolish(descriptor: int) -> None:
    """Remove all links of an abandoned namespace, which takes the kernel some 20 ms.

    Raises:
        OSError: the kernel refused.
    """
    try:
        netns.enter_namespace(descriptor)
    finally:
        os.close(descriptor)
    with NetlinkSocket() as network:
        names = [
            link.name for link in links_by_name(network).values() if link.group == rt.LINK_GROUP
        ]
        delete_links(network, names)


def find(namespace: Path) -> FoundNetwork:
    """Read what is in a network's namespace; nothing when there is none."""
    if not netns.is_pinned(namespace):
        return FoundNetwork(network_id=None, vni=0, places=())
    links = _links_in(namespace)
    bridge = links.get(names.NETWORK_BRIDGE)
    known = None if bridge is None else names.parse_network_alias(bridge.alias)
    places = [names.parse_endpoint_alias(link.alias) for link in links.values()]
    return FoundNetwork(
        network_id=None if known is None else known[0],
        vni=0 if known is None else known[1],
        places=tuple(place for place in places if place is not None),
    )


def missing_links(namespace: Path, vni: int, ports: Collection[str]) -> tuple[str, ...]:
    """Return which of a network's devices and containers' links are missing, down or apart."""
    bridge_name, device_name = names.NETWORK_BRIDGE, names.vxlan_name(vni)
    wanted = (bridge_name, device_name, *sorted(ports))
    if not netns.is_pinned(namespace):
        return wanted
    links = _links_in(namespace)
    bridge = links.get(bridge_name)
    if bridge is None or not bridge.is_up:
        return (bridge_name,)
    attached = {link.name for link in links.values() if link.is_up and link.master == bridge.index}
    return tuple(name for name in wanted[1:] if name not in attached)


def generation(where: Path | int) -> int:
    """Give the number that every change of a namespace's nftables rules raises.

    Raises:
        FileNotFoundError: there is no such namespace.
    """
    netns.enter_namespace(where)
    with closing_soon(NetlinkSocket(NETLINK_NETFILTER)) as netfilter:
        return rules_generation(netfilter)


def observe(namespace: Path, vni: int) -> tuple[int, neighbours.Entries]:
    """Read the MTU and the entries of a network's VXLAN device.

    Raises:
        OSError: the device is gone.
    """
    netns.enter_namespace(namespace)
    with NetlinkSocket() as network:
        (body,) = network.request(rt.get_link(names.vxlan_name(vni)))
        link = rt.parse_link(body)
        return link.mtu, read_entries(network, link.index)


def program(
    namespace: Path,
    vni: int,
    desired: neighbours.Entries,
    present: neighbours.Entries | None = None,
) -> int:
    """Change the entries of a network's VXLAN device into the desired ones.

    Args:
        namespace: the network's.
        vni: names the device.
        desired: what is to be.
        present: what there is of it; None: read it from the kernel.

    Returns:
        How many requests it took.

    Raises:
        OSError: the kernel refused.
    """
    netns.enter_namespace(namespace)
    index = socket.if_nametoindex(names.vxlan_name(vni))
    with NetlinkSocket() as network:
        if present is None:
            present = read_entries(network, index)
        requests = forwarding.changes(present, desired, index)
        for error in network.attempt(requests):
            if error.errno != errno.ENOENT:
                raise error
    return len(requests)


def offer(
    netns_path: str,
    desired: service_rules.Services,
    present: service_rules.Services | None = None,
    chains: Collection[str] = frozenset(),
) -> int:
    """Change the virtual addresses that a container reaches into the desired ones.

    Args:
        netns_path: the container's namespace.
        desired: what is to be.
        present: what there is of it; None: read it from the kernel.
        chains: see `service_rules.changes`.

    Returns:
        The `generation` of the rules then, unless another program has changed them meanwhile.

    Raises:
        FileNotFoundError: the namespace is gone.
        NftError: the kernel refused.
        NetlinkError: the same; the kernel has other services than `present` says.
    """
    netns.enter_namespace(Path(netns_path))
    with closing_soon(_Rules()) as rules:
        generation = rules_generation(rules.netfilter)
        if present is None:
            rules.compare(desired)
            keep_half_closed()
        else:
            for transaction in service_rules.changes(present, desired, chains):
                rules.run(transaction)
        return generation + rules.transactions


def transact(netns_path: str, transactions: Sequence[Sequence[rt.Message]]) -> int:
    """Run packed changes of a container's virtual addresses; see `offer`."""
    netns.enter_namespace(Path(netns_path))
    with closing_soon(NetlinkSocket(NETLINK_NETFILTER)) as netfilter:
        for messages in transactions:
            netfilter.transact(messages)
        return rules_generation(netfilter)


def observe_services(netns_path: str) -> service_rules.Services | None:
    """Read the virtual addresses that a container reaches; None if its table is not as we write it.

    Raises:
        FileNotFoundError: the namespace is gone.
        NftError: the kernel refused.
    """
    netns.enter_namespace(Path(netns_path))
    with closing_soon(_Rules()) as rules:
        generation = rules_generation(rules.netfilter)
        try:
            return rules.listed() if rules.has_table() else None
        except NftError:
            if rules_generation(rules.netfilter) == generation:
                raise
            return None  # The table was deleted between the two listings.


class _Rules:
    """nftables in the thread's namespace."""

    def __init__(self) -> None:
        self.netfilter = NetlinkSocket(NETLINK_NETFILTER)
        self.transactions = 0
        self._nft: Nft | None = None

    @property
    def nft(self) -> Nft:
        """A context of libnftables, which most changes do without: it takes 0.4 ms to open."""
        if self._nft is None:
            self._nft = open_nft()
        return self._nft

    def close(self) -> None:
        self.netfilter.close()
        if self._nft is not None:
            self._nft.close()

    def has_table(self) -> bool:
        if rules_generation(self.netfilter) == _NO_RULES_YET:
            return False  # A new container's; looking takes longer than this question.
        tables = msgspec.json.decode(self.nft.list_json("list tables inet"))["nftables"]
        return any(item.get("table", {}).get("name") == service_rules.TABLE for item in tables)

    def listed(self) -> service_rules.Services | None:
        listing = self.nft.list_json(f"list table inet {service_rules.TABLE}")
        return service_rules.parse_table(listing)

    def run(self, transaction: service_rules.TableChange) -> None:
        self.netfilter.transact(transaction.messages())
        self.transactions += 1

    def compare(self, desired: service_rules.Services) -> None:
        """Change what the kernel has into the desired services."""
        has_table = self.has_table()
        present = self.listed() if has_table else None
        if present is not None:
            for transaction in service_rules.changes(present, desired):
                self.run(transaction)
            return
        if not has_table and len(desired) > _SERVICES_AS_TEXT_MAX:
            # Until its elements follow, the table lets packets to them pass, as its absence did.
            self.nft.run(service_rules.table_text())
            self.netfilter.transact(service_rules.filling(desired))
            self.transactions += 2
            return
        # One transaction, so that no packet finds the table without its services.
        removal = service_rules.delete_text() if has_table else ""
        services = "".join(one.text() for one in service_rules.changes({}, desired))
        self.nft.run(removal + service_rules.table_text() + services)
        self.transactions += 1


def _links_in(namespace: Path) -> dict[str, rt.Link]:
    netns.enter_namespace(namespace)
    with NetlinkSocket() as route:
        return links_by_name(route)


def _set(path: str, value: str) -> None:
    """Write a setting of the thread's namespace; kernels without that feature lack it."""
    with contextlib.suppress(FileNotFoundError):
        (_SYSCTL / path).write_text(value)

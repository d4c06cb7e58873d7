"""Keeps this node's part of the routing mesh in line with the cluster's state.

Everything here blocks, and only one call may run at a time, as in `fabric`, which uses it. The link
`swmesh` is a VXLAN device in the node's own namespace, with one entry for each other node. It
exists while a port is published. `mesh_rules` describes the way of packets.
"""

from __future__ import annotations

import errno
import ipaddress
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from overlay import names
from overlay.gwbridge.links import (
    accept_detours,
    allow_ipv6,
    delete_links,
    forget_mesh_flows,
    forget_untranslated,
    has_ipv6,
    move_source,
    read_entries,
    read_link_mtu,
    wait_for_ipv6,
)
from overlay.instance import Instance
from overlay.kernel import neighbours, netns
from overlay.kernel import rtnetlink as rt
from overlay.kernel.neighbours import IPV6_MTU_MIN, OVERHEAD_BYTES
from overlay.kernel.netlink import NetlinkError, NetlinkSocket
from overlay.kernel.nft import Nft, trim_soon
from overlay.ports import mesh_rules, range_rules
from overlay.ports.mesh_rules import Key, PortRoute
from overlay.ports.other_daemons import ports_of_others
from overlay.ports.range_rules import MeshRanges
from overlay.ports.ranges import numbers_of, runs_of, written
from overlay.state import NetworkState, StateChanges
from overlay.vxlan import drift, forwarding, paths
from proto.ids import NodeID
from proto.networking.examination import KernelDifference
from proto.networking.networks import OverlayPeer, mesh_network

if TYPE_CHECKING:
    from overlay.connectivity.probing import Way

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# Networks have those from 4096 on.
VNI = 4095
_ANY_MAC = bytes.fromhex("024200000000")
_CONF = Path("/proc/sys/net/ipv4/conf")
_VERSIONS = (4, 6)


class Mesh:
    """This node's part of the routing mesh.

    Args:
        instance: the daemon's.
        node_id: this node.
        nft: for the rules in the node's own namespace.
        home: descriptor of that namespace.

    Attributes:
        repairs: how often a check found something that another program had changed.
    """

    def __init__(self, instance: Instance, node_id: NodeID, nft: Nft, home: int) -> None:
        """Begin without published ports."""
        self._instance = instance
        self._node_id = node_id
        self._port = 0
        self._nft = nft
        self._home = home
        self._routes: dict[Key, PortRoute] = {}
        self._ranges: MeshRanges = {}
        self._peers: dict[NodeID, OverlayPeer] = {}
        # Published ports that another daemon on this node has.
        self._left: frozenset[Key] = frozenset()
        self._is_known = False
        self.repairs = 0

    def follow(self, state: NetworkState, changes: StateChanges) -> None:
        """Apply the state to the kernel."""
        is_same_port = self._port == state.data_path_port
        if self._is_known and is_same_port and not changes.peers and not changes.ports:
            return
        if not self._is_in(state):
            self.remove()
        elif self._is_known and is_same_port and self._peers and not changes.peers:
            self._change_ports(*self._routes_of(state))
        else:
            self.repair(state)

    def repair(self, state: NetworkState) -> None:
        """Compare everything with the kernel, and repair it."""
        if not self._is_in(state):
            return
        own = state.peers[self._node_id]
        self._is_known = False
        self._port = state.data_path_port
        link_mtu, mtu = self._compute_mtus(state)
        netns.enter_namespace(self._home)
        with NetlinkSocket() as route:
            is_new = self._ensure_link(route, own, paths.choose_source(state, own), link_mtu)
            (body,) = route.request(rt.get_link(self._instance.mesh_link))
            index = rt.parse_link(body).index
            desired = self._entries(state)
            entries = forwarding.changes(read_entries(route, index), desired, index)
            for error in route.attempt(entries):
                if error.errno != errno.ENOENT:
                    raise error
            _ensure_way_back(self._instance, route, index, _any_node(self._port))
        if is_new:
            # The chain on the link went with a former one.
            self._nft.run(mesh_rules.delete_text(self._instance))
        wanted, ranges = self._routes_of(state)
        self._nft.run(
            mesh_rules.table_text(self._instance, mtu if mtu < link_mtu else 0)
            + mesh_rules.peers_text(self._instance, state.peers.values())
        )
        chains = mesh_rules.port_chains(self._instance, self._nft.list_json("list chains ip"))
        self._set_ranges(ranges)
        for text in mesh_rules.restated(self._instance, chains, wanted):
            self._nft.run(text)
        # Flows may have begun while the rules were missing.
        self._redirect_flows(wanted, ranges, are_all_new=True)
        self._routes, self._ranges = wanted, ranges
        self._peers = dict(state.peers)
        self._is_known = True

    def check(self, state: NetworkState) -> None:
        """Repair the link and its routes if another program has changed them.

        Changes of the rules are noticed by `fabric`.
        """
        if not self._is_in(state):
            return
        way, found = self._inspect_link(state)
        if way is None or found:
            log.warning("mesh_repaired", link=self._instance.mesh_link)
            self.repairs += 1
            self.repair(state)
            return
        with NetlinkSocket() as route:
            (body,) = route.request(rt.get_link(way.device))
            index = rt.parse_link(body).index
            if _ensure_way_back(self._instance, route, index, _any_node(self._port)):
                log.warning("mesh_routing_rule_repaired", table=self._instance.routes)
                self.repairs += 1
        # A firewall or `sysctl --system` may have changed rp_filter since the link was created.
        accept_detours(way.device)

    def inspect(self, state: NetworkState) -> tuple[Way | None, list[KernelDifference]]:
        """Compare the mesh with the kernel; return the tunnels of its link, if it has one."""
        if not self._is_in(state):
            return None, []
        way, found = self._inspect_link(state)
        chains = mesh_rules.port_chains(self._instance, self._nft.list_json("list chains ip"))
        found += [
            KernelDifference(kind="port", subject=f"{port}/{protocol}")
            for port, protocol in mesh_rules.missing_chains(chains, self._routes)
        ]
        table = range_rules.mesh_table(self._instance)
        if not table.has(range_rules.mesh_chains(self._instance, self._ranges)):
            found += [
                KernelDifference(kind="port", subject=f"{written(numbers)}/{protocol}")
                for protocol, numbers in self._ranges
            ]
        return way, found

    def _inspect_link(self, state: NetworkState) -> tuple[Way | None, list[KernelDifference]]:
        from overlay.connectivity.probing import Way  # noqa: PLC0415 -- late

        name = self._instance.mesh_link
        netns.enter_namespace(self._home)
        with NetlinkSocket() as route:
            try:
                (body,) = route.request(rt.get_link(name))
            except NetlinkError as error:
                if error.errno != errno.ENODEV:
                    raise
                return None, [KernelDifference(kind="device", subject=name)]
            link = rt.parse_link(body)
            if not link.is_up:
                return None, [KernelDifference(kind="device", subject=name)]
            present = read_entries(route, link.index)
        mtu = min(link.mtu, self._compute_mtus(state)[1])
        found = drift.of_entries(present, self._entries(state))
        peers = self._map_destinations(state)
        return Way(namespace=None, device=name, mtu=mtu, peers=peers), found

    def _routes_of(self, state: NetworkState) -> tuple[dict[Key, PortRoute], MeshRanges]:
        """Return the routes of ports, without ports that another daemon on this node has published.

        When the other daemon does not publish a port any more, the rules change and `repair` is
        called.
        """
        wanted = mesh_rules.routes(state.ports, state.peers, self._node_id)
        netns.enter_namespace(self._home)
        held = ports_of_others(self._instance, self._nft)
        left = {
            (number, port.protocol): other
            for port in (state.ports.values() if held else ())
            for number in port.numbers
            if (other := held.get((port.protocol, number))) is not None
            # Two that began at the same moment both have it: the first by name keeps it.
            and (not self._has((number, port.protocol)) or other.suffix < self._instance.suffix)
        }
        new = numbers_of((protocol, number) for number, protocol in set(left) - self._left)
        for protocol, spans in sorted(new.items()):
            for span in spans:
                table = held[protocol, span[0]].table
                log.warning(
                    "port_left_to_other_daemon", port=(written(span), protocol), instance=table
                )
        self._left = frozenset(left)
        return range_rules.split_routes(
            (port.protocol, numbers, wanted[key])
            for key, port in state.ports.items()
            for numbers in (
                runs_of(n for n in port.numbers if (n, port.protocol) not in left)
                if left
                else (port.numbers,)
            )
        )

    def _has(self, key: Key) -> bool:
        return key in self._routes or any(
            protocol == key[1] and key[0] in numbers for protocol, numbers in self._ranges
        )

    def _is_in(self, state: NetworkState) -> bool:
        """Tell whether any port is published in the mesh."""
        own = state.peers.get(self._node_id)
        return own is not None and bool(own.mesh_address) and bool(state.ports)

    def remove(self) -> None:
        """Remove the link and the rules, if they may exist."""
        if self._is_known and not self._peers:
            return
        netns.enter_namespace(self._home)
        with NetlinkSocket() as route:
            delete_links(route, [self._instance.mesh_link])
            rules = [
                rt.delete_mark_rule(*_mark_rule(self._instance), version) for version in _VERSIONS
            ]
            for error in route.attempt(rules):
                if error.errno not in {errno.ENOENT, errno.EAFNOSUPPORT}:
                    raise error
        self._nft.run(mesh_rules.delete_text(self._instance))
        self._set_ranges({})
        self._routes, self._ranges, self._peers = {}, {}, {}
        self._is_known = True

    def _change_ports(self, wanted: dict[Key, PortRoute], ranges: MeshRanges) -> None:
        if (wanted, ranges) == (self._routes, self._ranges):
            return
        self._is_known = False
        current = self._routes
        if ranges != self._ranges:
            # A port that moves between a range and the single ones has a rule at all times.
            current = self._routes | wanted
            for text in mesh_rules.port_changes(self._instance, self._routes, current):
                self._nft.run(text)
            self._set_ranges(ranges)
        for text in mesh_rules.port_changes(self._instance, current, wanted):
            self._nft.run(text)
        self._redirect_flows(wanted, ranges, are_all_new=False)
        self._routes, self._ranges = wanted, ranges
        self._is_known = True

    def _set_ranges(self, ranges: MeshRanges) -> None:
        chains = range_rules.mesh_chains(self._instance, ranges)
        if range_rules.mesh_table(self._instance).ensure(self._nft, chains):
            trim_soon()

    def _redirect_flows(
        self, wanted: Mapping[Key, PortRoute], ranges: MeshRanges, *, are_all_new: bool
    ) -> None:
        """Forget UDP flows that would stay, for as long as their clients send, where no task is."""
        before = range_rules.udp_routes(self._routes, self._ranges)
        after = range_rules.udp_routes(wanted, ranges)
        if deserted := range_rules.deserted(before, after):
            forget_mesh_flows(deserted)
        begun = {
            number
            for numbers, route in after.items()
            if route.others and (are_all_new or before.get(numbers) != route)
            for number in numbers
        }
        if begun:
            forget_untranslated(begun)

    def _ensure_link(
        self, route: NetlinkSocket, own: OverlayPeer, local: rt.IPAddress, mtu: int
    ) -> bool:
        """Create the link unless a right one exists; tell whether it was created."""
        interface = ipaddress.IPv4Interface((own.mesh_address, mesh_network(self._port).prefixlen))
        alias = f"swarm mesh {interface} {mtu}"
        try:
            (body,) = route.request(rt.get_link(self._instance.mesh_link))
        except NetlinkError as error:
            if error.errno != errno.ENODEV:
                raise
        else:
            link = rt.parse_link(body)
            is_right = (
                link.alias.startswith(f"swarm mesh {interface} ")
                and link.is_up
                and link.mtu >= IPV6_MTU_MIN
                and neighbours.is_using_port(link, self._port)
            )
            if is_right and move_source(route, link, local):
                if link.mtu != mtu:
                    route.request(rt.set_mtu(link.index, mtu), rt.set_alias(link.name, alias))
                return False
            delete_links(route, [self._instance.mesh_link])
        route.request(
            neighbours.create_vxlan(
                self._instance.mesh_link,
                vni=VNI,
                local=local,
                port=self._port,
                mtu=mtu,
                mac=names.mac_of(interface.ip),
            )
        )
        has_ipv6 = _configure(self._instance.mesh_link)
        (body,) = route.request(rt.get_link(self._instance.mesh_link))
        index = rt.parse_link(body).index
        route.request(rt.add_address(index, interface), rt.bring_up(index))
        if has_ipv6:
            route.request(rt.add_address(index, names.ipv6_of(interface)))
            wait_for_ipv6(route, interface)
        route.request(rt.set_alias(self._instance.mesh_link, alias))
        return True

    def _entries(self, state: NetworkState) -> neighbours.Entries:
        entries = dict.fromkeys(_keys(_any_node(self._port)), _ANY_MAC)
        for node_id, destination in self._map_destinations(state).items():
            address = ipaddress.IPv4Interface(state.peers[node_id].mesh_address)
            mac = names.packed_mac(address.ip.packed)
            entries |= dict.fromkeys(_keys(address), mac)
            entries[mac] = destination
        return entries

    def _map_destinations(self, state: NetworkState) -> dict[NodeID, bytes]:
        members = (peer.node_id for peer in state.peers.values() if peer.mesh_address)
        return paths.map_destinations(state, self._node_id, members)

    def _compute_mtus(self, state: NetworkState) -> tuple[int, int]:
        """Return the link's MTU, and the largest packet that reaches every node in one piece.

        The link leaves no room for the tunnels. An outside client may never hear that its packets
        have become too large, so the kernel fragments them, and new connections get a smaller MSS.
        """
        own = state.peers[self._node_id]
        address = ipaddress.ip_address(own.address)
        underlay = paths.compute_underlay_mtu(state, read_link_mtu(self._home, address))
        link_mtu = max(underlay - OVERHEAD_BYTES[address.version], IPV6_MTU_MIN)
        return link_mtu, underlay - paths.compute_overhead(state, own)


def _configure(name: str) -> bool:
    """Accept packets with clients' addresses on the link; tell whether IPv6 is possible."""
    conf = _CONF / name
    accept_detours(name)
    # Answers to what the node itself asked of 127.0.0.1; `rules` keeps everybody else out.
    (conf / "route_localnet").write_text("1")
    return allow_ipv6(name)


def _mark_rule(instance: Instance) -> tuple[int, int, int]:
    return instance.mark, mesh_rules.MARK_MASK, instance.routes


def _keys(address: ipaddress.IPv4Interface) -> list[bytes]:
    """Give a node's addresses on the mesh, packed."""
    return [address.ip.packed, *([names.ipv6_of(address).ip.packed] if has_ipv6() else [])]


def _any_node(port: int) -> ipaddress.IPv4Interface:
    """Stand for the node that marked answers go to, whose link address is put in place of its."""
    network = mesh_network(port)
    return ipaddress.IPv4Interface((network.broadcast_address - 1, network.prefixlen))


def _ensure_way_back(
    instance: Instance, route: NetlinkSocket, index: int, node: ipaddress.IPv4Interface
) -> bool:
    """Route marked replies to the link, whatever their address; tell whether a rule was missing."""
    was_missing = False
    for version in _VERSIONS if has_ipv6() else _VERSIONS[:1]:
        gateway = node.ip if version == _VERSIONS[0] else names.ipv6_of(node).ip
        route.request(rt.add_default_route(gateway, index, instance.routes))
        rule = rt.add_mark_rule(*_mark_rule(instance), version)
        if _is_added(route, rule):
            was_missing = True
            # Earlier versions added the rule without a protocol. The kernel deletes the oldest
            # match: that one if it exists, else the new one, which is then added again.
            route.request(rt.delete_mark_rule(*_mark_rule(instance), version))
            _is_added(route, rule)
    return was_missing


def _is_added(route: NetlinkSocket, rule: rt.Message) -> bool:
    """Add a rule; return False if it exists."""
    errors = route.attempt([rule])
    if errors and errors[0].errno != errno.EEXIST:
        raise errors[0]
    return not errors

"""Keeps this node's links and rules for the HTTPS proxies in line with the cluster's state.

Everything here blocks, and only one call may run at a time, as in `path`, which uses it.
"""

from __future__ import annotations

import errno
import ipaddress
from collections.abc import Mapping

import msgspec
import structlog

from overlay import names
from overlay.gwbridge.links import delete_links, move_source, read_entries, read_link_mtu
from overlay.instance import Instance
from overlay.kernel import neighbours, netns
from overlay.kernel import rtnetlink as rt
from overlay.kernel.netlink import NetlinkError, NetlinkSocket
from overlay.kernel.nft import Nft
from overlay.kernel.tables import table_names
from overlay.proxy import rules
from overlay.state import NetworkState
from overlay.vxlan import forwarding, paths
from proto.ids import ContainerID, NodeID
from proto.networking.networks import OverlayPeer, proxy_address, proxy_network

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class _Link(msgspec.Struct, frozen=True, kw_only=True):
    """A VXLAN link as it is to be; `entries` lead to the other nodes."""

    vni: int
    local: rt.IPAddress
    interface: ipaddress.IPv4Interface
    mtu: int
    entries: neighbours.Entries


class ProxyLinks:
    """The links and rules of one daemon.

    Args:
        instance: the daemon's.
        node_id: this node.
        nft: for the rules in the node's own namespace.
        home: descriptor of that namespace.
        containers: the addresses of the containers on the NAT bridge; the caller changes them.
    """

    def __init__(
        self,
        instance: Instance,
        node_id: NodeID,
        nft: Nft,
        home: int,
        containers: Mapping[ContainerID, str],
    ) -> None:
        """Leave the kernel as it is."""
        self._instance = instance
        self._node_id = node_id
        self._nft = nft
        self._home = home
        self._containers = containers
        self._table = rules.table(instance)
        # The elements of the kernel's map; None if they are not known.
        self._targets: dict[rules.Place, rules.Place] | None = None
        # What the links and the chains were made from; None if they have to be compared.
        self._settings: tuple[object, ...] | None = None

    def follow(self, state: NetworkState, *, has_tunnel: bool, is_thorough: bool) -> bool:
        """Apply the state to the kernel.

        Args:
            state: the cluster's networks, with the proxy enabled.
            has_tunnel: whether the encrypted tunnels work.
            is_thorough: whether to compare everything, and not only what the state has changed.

        Returns:
            Whether a link, one of its entries or a chain was changed.
        """
        own, access, port = self._own(state), state.proxy_access, state.data_path_port
        if own is None or access is None:
            return False
        netns.enter_namespace(self._home)
        settings = (port, access.listening, access.needs_encryption, has_tunnel)
        is_changed = False
        if is_thorough or settings != self._settings:
            self._settings = self._targets = None
            chains = rules.chains(self._instance, own, port, access, has_tunnel=has_tunnel)
            is_changed = self._table.ensure(self._nft, chains)
            self._nft.run(rules.proxies_text(self._instance, state.peers.values(), port))
            is_changed |= self.ensure_links(state)
            self._settings = settings
        self.follow_containers(state)
        return is_changed

    def follow_containers(self, state: NetworkState) -> None:
        """Lead the targets to the containers that exist, and to no other address."""
        own, access = self._own(state), state.proxy_access
        netns.enter_namespace(self._home)
        current, self._targets = self._targets, None
        if self._instance.proxy_table not in table_names("inet"):
            self._settings = None  # Another program has flushed the rules.
            return
        if own is not None and access is not None:
            wanted = rules.translations(access, own, state.data_path_port, self._containers)
        else:
            # The managers have not been heard since the daemon started.
            current = rules.listed_targets(self._nft.list_json(rules.list_targets(self._instance)))
            live = set(dict(self._containers).values())
            wanted = {k: v for k, v in current.items() if v[0] in live or v[0] == k[0]}
        if text := rules.targets_text(self._instance, current, wanted):
            self._nft.run(text)
        self._targets = wanted

    def is_known(self) -> bool:
        """Tell whether the last change has succeeded."""
        return self._settings is not None and self._targets is not None

    def ensure_links(self, state: NetworkState) -> bool:
        """Compare the links and their entries with the kernel; tell whether any was changed."""
        own, access = self._own(state), state.proxy_access
        if own is None or access is None:
            return False
        plain, encrypted = self._instance.proxy_links
        link_mtu = read_link_mtu(self._home, ipaddress.ip_address(own.address))
        mtu = paths.compute_underlay_mtu(state, link_mtu)
        with NetlinkSocket() as route:
            port = state.data_path_port
            is_changed = _ensure(route, plain, port, _wanted(state, own, mtu, is_encrypted=False))
            if access.needs_encryption:
                link = _wanted(state, own, mtu, is_encrypted=True)
                is_changed |= _ensure(route, encrypted, port, link)
            elif _find(route, encrypted) is not None:
                delete_links(route, [encrypted])
        return is_changed

    def remove(self) -> None:
        """Remove the links and the rules."""
        netns.enter_namespace(self._home)
        with NetlinkSocket() as route:
            delete_links(route, self._instance.proxy_links)
        self._table.write(self._nft, ())
        self._settings = self._targets = None

    def _own(self, state: NetworkState) -> OverlayPeer | None:
        """Return this node, once it has an address on the links."""
        own = state.peers.get(self._node_id)
        return own if own and proxy_address(own.mesh_address, state.data_path_port) else None


def _wanted(state: NetworkState, own: OverlayPeer, mtu: int, *, is_encrypted: bool) -> _Link:
    port = state.data_path_port
    entries: neighbours.Entries = {}
    others = (peer.node_id for peer in state.peers.values() if own.is_proxy or peer.is_proxy)
    remotes = paths.map_destinations(state, own.node_id, others, is_encrypted=is_encrypted)
    for node_id, remote in remotes.items():
        address = proxy_address(state.peers[node_id].mesh_address, port, is_encrypted=is_encrypted)
        if address:
            packed = ipaddress.IPv4Address(address).packed
            entries[packed] = names.packed_mac(packed)
            entries[entries[packed]] = remote
    local = paths.ANY_IPV4 if is_encrypted else paths.choose_source(state, own)
    address = proxy_address(own.mesh_address, port, is_encrypted=is_encrypted)
    length = proxy_network(port, is_encrypted=is_encrypted).prefixlen
    return _Link(
        vni=rules.ENCRYPTED_VNI if is_encrypted else rules.PLAIN_VNI,
        local=local,
        interface=ipaddress.IPv4Interface((address, length)),
        mtu=mtu - paths.compute_overhead(state, own, is_encrypted=is_encrypted),
        entries=entries,
    )


def _ensure(route: NetlinkSocket, name: str, port: int, wanted: _Link) -> bool:
    """Create or repair a link; tell whether anything differed."""
    alias = f"swarm proxy {wanted.interface}"
    found = link = _find(route, name)
    if not (
        link is not None
        and link.alias == alias
        and link.is_up
        and neighbours.is_using_port(link, port)
        and move_source(route, link, wanted.local)
    ):
        delete_links(route, [] if link is None else [name])
        mac = names.mac_of(wanted.interface.ip)
        route.request(
            neighbours.create_vxlan(
                name, vni=wanted.vni, local=wanted.local, port=port, mtu=wanted.mtu, mac=mac
            )
        )
        link = _find(route, name)
        assert link is not None
        route.request(rt.add_address(link.index, wanted.interface), rt.bring_up(link.index))
        route.request(rt.set_alias(name, alias))
        log.info("proxy_link_created", link=name, address=str(wanted.interface))
    changes = forwarding.changes(read_entries(route, link.index), wanted.entries, link.index)
    if link.mtu != wanted.mtu:
        changes.append(rt.set_mtu(link.index, wanted.mtu))
    for error in route.attempt(changes):
        if error.errno != errno.ENOENT:
            raise error
    return link is not found or bool(changes)


def _find(route: NetlinkSocket, name: str) -> rt.Link | None:
    try:
        (body,) = route.request(rt.get_link(name))
    except NetlinkError as error:
        if error.errno != errno.ENODEV:
            raise
        return None
    return rt.parse_link(body)

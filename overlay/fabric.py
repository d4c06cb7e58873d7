"""Keeps the overlay networks in this node's kernel in line with the cluster's state.

Everything here blocks, and only one call may run at a time: `networks` calls it in threads while it
holds its lock. The last state that was sent to the kernel is kept, so that only differences are
sent. After a failure, or a change by another program, a network counts as unknown. It is then
compared with the kernel as a whole before anything else happens to it.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from overlay import names
from overlay.api import Attachment, Outlook
from overlay.gwbridge.links import read_link_mtu
from overlay.instance import Instance
from overlay.kernel.nft import Nft
from overlay.kernel.rtnetlink import IPAddress
from overlay.loadbalancer.backends import NOTHING, Offer, offer_of, seen_by
from overlay.loadbalancer.stale_connections import Tracker, deserted
from overlay.macvlan.devices import ParentLinks, disconnect, is_connected
from overlay.macvlan.records import PlaceRecords
from overlay.peering import Peering
from overlay.ports.mesh import Mesh
from overlay.proxy.path import ProxyPath
from overlay.rulewatch import RuleWatch
from overlay.state import NetworkState, StateChanges
from overlay.vxlan import forwarding, masquerading, paths, segment
from overlay.vxlan.members import ConnectedContainer, KernelNetwork, NetworkMembers, client_of
from overlay.vxlan.removal import Removals
from overlay.vxlan.underlay import Underlay
from overlay.wireguard.tunnel import Tunnel
from proto.errors import SwarmError, UnavailableError, reason_of
from proto.ids import ContainerID, NetworkID, NodeID
from proto.networking.encryption import leaves_room_for_tunnels
from proto.networking.networks import NetworkUpdate, OverlayPeer

if TYPE_CHECKING:
    from overlay.vxlan.inspection import NetworkInspection

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class Fabric:
    """The overlay networks of this node.

    Args:
        instance: the daemon's.
        node_id: this node.
        run: directory of the namespaces' files.
        nft: for the rules in the node's own namespace.
        home: descriptor of that namespace.
        tunnel: encrypts the traffic to other nodes; None if the node has none.
    """

    def __init__(
        self,
        instance: Instance,
        node_id: NodeID,
        run: Path,
        nft: Nft,
        home: int,
        *,
        tunnel: Tunnel | None = None,
    ) -> None:
        """Begin without networks."""
        self.state = NetworkState()
        self._instance = instance
        self._node_id = node_id
        self._run = run
        self._nft = nft
        self._home = home
        self._peering = Peering(node_id, self.state, home, tunnel)
        self._segments: dict[NetworkID, KernelNetwork] = {}
        # What the MTUs of the networks were last computed from.
        self._sizes = (0, False)
        self._rules = RuleWatch(instance, nft, home)
        self._underlay = Underlay(instance, node_id, nft, home)
        self._removals = Removals()
        self._parents = ParentLinks(instance, home)
        self._members = NetworkMembers(self.state, self._segments, self._parents, home)
        self._records = PlaceRecords(run)
        self._mesh = Mesh(instance, node_id, nft, home)
        self.proxy = ProxyPath(
            instance, node_id, nft, home, state=self.state, use_tunnel=self._peering.connect
        )
        self._repairs = 0

    @property
    def repairs(self) -> int:
        """How often a check found something that another program had changed."""
        return self._repairs + self._mesh.repairs + self.proxy.repairs

    @property
    def networks(self) -> Sequence[NetworkID]:
        """The networks that the kernel has."""
        return tuple(self._segments)

    @property
    def members(self) -> dict[ContainerID, ConnectedContainer]:
        """The containers that are on these networks."""
        return self._members.containers

    # --- what is asked for ---

    def adopt(self, live: Mapping[ContainerID, Attachment]) -> None:
        """Keep the networks of live containers that the kernel has, and remove all others.

        Networks that are kept go on working, and count as unknown.
        """
        self._underlay.adopt()
        self.proxy.adopt({container_id: found.address for container_id, found in live.items()})
        leftovers: dict[Path, int] = {}
        for namespace in self._namespaces():
            found = segment.find(namespace)
            kept = [place for place in found.places if place.container_id in live]
            if found.network_id is None or not kept:
                leftovers[namespace] = found.vni
                continue
            gone = [place.container_id for place in found.places if place not in kept]
            segment.leave(namespace, gone)
            one = KernelNetwork(namespace, found.vni)
            self._segments[found.network_id] = one
            for place in kept:
                one.containers.add(place.container_id)
                member = ConnectedContainer(live[place.container_id])
                member = self.members.setdefault(place.container_id, member)
                member.places[found.network_id] = place
        self._removals.begin(leftovers)
        for container_id, places in self._records.adopt(live).items():
            member = self.members.setdefault(container_id, ConnectedContainer(live[container_id]))
            member.places |= places
            for network_id in places:
                one = self._segments.setdefault(network_id, self._new_segment(network_id, 0))
                one.has_parent = True
                one.containers.add(container_id)
        for member in self.members.values():
            member.places = dict(sorted(member.places.items(), key=lambda item: item[1].number))

    def follow(self, update: NetworkUpdate) -> dict[Tracker, frozenset[IPAddress]]:
        """Apply an update to the state and to the kernel.

        Returns:
            Addresses that are gone or out of reach: connections that were translated to them are to
            be forgotten there.
        """
        self._rules.note_own_change()
        changes = self.state.apply(update)
        if changes.networks:
            self._parents.follow(self.state.networks.values())
            for member in self.members.values():
                if not changes.networks.isdisjoint(member.places):
                    member.node_rules = None
        self._use_port()
        self._underlay.guard_encrypted(self.state)
        if changes.networks:
            self._confine()
        if changes.peers:
            self._underlay.admit_nodes(self.state)
            self._warn_of_other_version(changes.peers)
            changes.peers |= self._peering.follow()
            self._follow_mtu()
        have_targets_changed = update.is_complete or update.proxy_access is not None
        self._apply(changes, have_targets_changed=have_targets_changed)
        clients = {
            network_id: [self.members[name].attachment.netns_path for name in one.containers]
            for network_id, one in self._segments.items()
        }
        return deserted(self.state, changes, clients, self._home)

    def _apply(self, changes: StateChanges, *, have_targets_changed: bool = False) -> None:
        """Change the networks, the mesh and the proxy's links; each also if another one fails."""
        try:
            self._each(lambda network_id: self._follow_one(network_id, changes))
        finally:
            try:
                self._mesh.follow(self.state, changes)
            finally:
                self.proxy.follow(
                    have_targets_changed=have_targets_changed,
                    have_peers_changed=bool(changes.peers),
                )
        if changes.peers:
            self._peering.report()

    def _follow_mtu(self) -> None:
        """Fit the packets of all networks to the tunnels, and to the smallest link of any node."""
        peers = self.state.peers.values()
        sizes = (paths.compute_underlay_mtu(self.state, 0), leaves_room_for_tunnels(peers))
        if sizes != self._sizes:
            self._sizes = sizes
            for one in self._segments.values():
                one.is_known = False

    def _warn_of_other_version(self, changed: set[NodeID]) -> None:
        """Log which of the changed nodes cannot be reached, because of their IP version."""
        peers, own = self.state.peers, self.state.peers.get(self._node_id)
        others = [
            node_id
            for node_id in changed & peers.keys()
            if own is not None and (":" in peers[node_id].address) is not (":" in own.address)
        ]
        if others:
            log.warning(
                "nodes_not_reachable",
                node_ids=sorted(others),
                reason="their data path addresses use a different IP version than this node",
                remedy="join them again with --data-path-addr",
            )

    def join(self, member: ConnectedContainer) -> None:
        """Connect a container to its networks; existing links stay."""
        # If an update has failed here, this raises its cause before anything needs the rules.
        self._use_port()
        self._underlay.guard_encrypted(self.state)
        container_id = member.attachment.container_id
        former = self.members.get(container_id)
        if former is not None:
            self._leave_others(former, member.places)
        self.members[container_id] = member
        beyond = {
            network_id: place
            for network_id, place in member.places.items()
            if self.state.networks[network_id].parent is not None
        }
        self._records.put(container_id, beyond)
        for network_id in member.places:
            network = self.state.networks[network_id]
            if network.parent is not None:
                self._parents.claim(network.parent)
            one = self._segments.get(network_id)
            if one is None:
                one = self._new_segment(network_id, network.vni)
                one.has_parent = network.parent is not None
                self._segments[network_id] = one
            if not one.is_known:
                self._settle(network_id)
            one.containers.add(container_id)
        self._members.equip(member)
        self._confine()

    def _new_segment(self, network_id: NetworkID, vni: int) -> KernelNetwork:
        return KernelNetwork(self._run / names.network_namespace(network_id), vni)

    def leave(self, container_ids: Sequence[ContainerID]) -> None:
        """Disconnect containers from their networks; remove networks without containers."""
        leaving = {one: self.members[one] for one in container_ids if one in self.members}
        unused: dict[Path, int] = {}
        for network_id in list(self._segments):
            here = [one for one in leaving if network_id in leaving[one].places]
            unused |= self._empty(network_id, here)
        self._removals.begin(unused)
        for container_id in leaving:
            self._records.drop(container_id)
            del self.members[container_id]
        if leaving:
            self._confine()

    def check(self) -> None:
        """Compare everything with the kernel, and repair what other programs have changed."""
        have_rules_changed = self._rules.need_repair()
        if have_rules_changed:
            self._restate_rules()
        self._mesh.check(self.state)
        self._parents.follow(self.state.networks.values())
        if rerouted := self._peering.check():
            self._apply(StateChanges(peers=rerouted))
        self._each(self._check_one)
        for member in list(self.members.values()):
            if self._members.is_known(member):
                is_changed = self._members.has_other_rules(member)
                if is_changed or member.was_changed:
                    self._members.equip(member)
                member.was_changed = is_changed
        self.proxy.check(have_rules_changed=have_rules_changed, is_tunnel_up=self._peering.is_up)
        if have_rules_changed and self.state.version:
            self._rules.note_repair()
        self._peering.report()

    def destroy(self) -> None:
        """Remove everything of ours."""
        self._removals.begin(dict.fromkeys(self._namespaces(), 0))
        self._removals.wait()
        self._mesh.remove()
        self.proxy.remove()
        self._parents.remove()
        self._records.adopt(())
        self._peering.remove()
        self._underlay.remove()
        self._segments.clear()
        self.members.clear()

    def inspect(self, network_ids: Iterable[NetworkID]) -> dict[NetworkID, NetworkInspection]:
        """Compare networks of this node with the kernel, and change nothing."""
        from overlay.vxlan.inspection import KnownNetwork, inspect_network, inspect_node  # noqa: PLC0415 -- late

        found = {}
        common = inspect_node(self._instance, self._nft, self._home, self.state, self._node_id)
        for network_id in network_ids:
            one, network = self._segments.get(network_id), self.state.networks.get(network_id)
            if network is not None and network.is_ingress:
                way, faults = self._mesh.inspect(self.state)
                if way is not None or faults:
                    found[network_id] = common.extended(way, faults)
                continue
            if one is None or network is None or one.has_parent:
                continue
            seen = {}
            for container_id in sorted(one.containers):
                member = self.members[container_id]
                client = client_of(member.places[network_id])
                seen[container_id] = (
                    member.attachment.netns_path,
                    seen_by(client, one.offers.values()),
                )
            known = KnownNetwork(network=network, namespace=one.namespace, services=seen)
            way, faults = inspect_network(known, self.state, self._node_id)
            found[network_id] = common.extended(way, faults).unfragmented(network)
        return found

    def outlook(self, container_id: ContainerID) -> Outlook | None:
        """Return what a container is to see of its networks; None if it is on none."""
        member = self.members.get(container_id)
        if member is None:
            return None
        return Outlook(
            netns_path=member.attachment.netns_path,
            networks=tuple(
                self.state.networks[one] for one in member.places if one in self.state.networks
            ),
            services={
                network_id: seen_by(client_of(place), self._segments[network_id].offers.values())
                for network_id, place in member.places.items()
            },
        )

    # --- networks ---

    def _follow_one(self, network_id: NetworkID, changes: StateChanges) -> None:
        one = self._segments[network_id]
        if network_id not in self.state.networks:
            return  # Its containers are removed soon; until then the network stays as it is.
        if one.has_parent:
            # Nothing of ours lies between its containers.
            if not one.is_known or network_id in changes.networks:
                self._settle(network_id)
            return
        is_moved = bool(changes.peers) and self._concerns(network_id, changes.peers)
        if not one.is_known or is_moved or network_id in changes.networks:
            self._settle(network_id)
            return
        one.is_known = False
        endpoints = changes.endpoints.get(network_id)
        if endpoints:
            present, desired = forwarding.wanted_of(
                self.state, network_id, self._node_id, endpoints
            )
            if present != desired:
                segment.program(one.namespace, one.vni, desired, present)
        self._change_offers(network_id, changes.services.get(network_id, ()))
        one.is_known = True

    def _check_one(self, network_id: NetworkID) -> None:
        one = self._segments[network_id]
        if network_id not in self.state.networks:
            return
        if one.has_parent:
            self._check_links(network_id)
            return
        ports = {names.link_name(container_id) for container_id in one.containers}
        if not one.is_known or segment.missing_links(one.namespace, one.vni, ports):
            log.warning("overlay_network_repaired", network_id=network_id)
            self._repairs += 1
            self._settle(network_id)
            return
        desired = forwarding.wanted(self.state, network_id, self._node_id)
        repaired = segment.program(one.namespace, one.vni, desired)
        if repaired:
            log.warning("overlay_entries_repaired", network_id=network_id, entries=repaired)
            self._repairs += 1

    def _each(self, work: Callable[[NetworkID], None]) -> None:
        """Call a function for every network; a failure does not prevent the others.

        Raises:
            OSError: the first failure.
            SwarmError: the same.
        """
        failures: list[OSError | SwarmError] = []
        for network_id in list(self._segments):
            try:
                work(network_id)
            except (OSError, SwarmError) as error:
                log.warning(
                    "overlay_network_failed", network_id=network_id, reason=reason_of(error)
                )
                failures.append(error)
        if failures:
            raise failures[0]

    def _concerns(self, network_id: NetworkID, nodes: set[NodeID]) -> bool:
        """Tell whether a network has endpoints on nodes whose address has changed."""
        endpoints = self.state.endpoints.get(network_id, {}).values()
        return self._node_id in nodes or any(endpoint.node_id in nodes for endpoint in endpoints)

    def _settle(self, network_id: NetworkID) -> None:
        """Compare a whole network with the kernel, and repair it."""
        one = self._segments[network_id]
        one.is_known = False
        network = self.state.networks[network_id]
        if network.parent is not None:
            one.is_known = True
            self._restore_links(one.containers)
            return
        self._use_port()
        own = self._own()
        if network.is_encrypted:
            self._peering.connect()
        local = paths.ANY_IPV4 if network.is_encrypted else paths.choose_source(self.state, own)
        link_mtu = read_link_mtu(self._home, ipaddress.ip_address(own.address))
        overhead = paths.compute_overhead(self.state, own, is_encrypted=network.is_encrypted)
        mtu = network.mtu or paths.compute_underlay_mtu(self.state, link_mtu) - overhead
        one.vni = network.vni
        self._removals.wait_for(one.vni)
        one.mtu = segment.ensure_segment(
            segment.Segment(
                network_id=network_id,
                namespace=one.namespace,
                vni=network.vni,
                mtu=mtu,
                local=local,
                port=self.state.data_path_port,
                has_ipv6=any(":" in subnet.cidr for subnet in network.subnets),
            ),
            self._home,
        )
        desired = forwarding.wanted(self.state, network_id, self._node_id)
        segment.program(one.namespace, one.vni, desired)
        services = self.state.services.get(network_id, {})
        one.offers = {
            service_id: offer_of(
                self.state, network_id, service_id, one.offers.get(service_id, NOTHING)
            )
            for service_id in services
        }
        one.is_known = True
        for container_id in sorted(one.containers):
            self._members.equip(self.members[container_id])

    def _check_links(self, network_id: NetworkID) -> None:
        """Make links on top of a parent link again, which go with it."""
        one = self._segments[network_id]
        if not self._parents.has(self.state.networks[network_id]):
            return
        former, one.lost = (
            one.lost,
            frozenset(
                container_id
                for container_id in one.containers
                if not is_connected(
                    self.members[container_id].attachment.netns_path,
                    self.members[container_id].places[network_id],
                )
            ),
        )
        # A container that keeps changing its links is tried again, and mentioned once.
        if new := sorted(one.lost - former):
            log.warning("container_links_missing", network_id=network_id, container_ids=new)
            self._repairs += 1
        self._restore_links(one.lost)

    def _restore_links(self, container_ids: Iterable[ContainerID]) -> None:
        """Make links that containers lack.

        A container may have the right to change its links, and must not keep others from theirs.
        """
        for container_id in sorted(container_ids):
            try:
                self._members.equip(self.members[container_id])
            except (OSError, SwarmError) as error:
                log.info(
                    "container_link_not_made", container_id=container_id, reason=reason_of(error)
                )

    def _change_offers(self, network_id: NetworkID, services: Iterable[str]) -> None:
        one = self._segments[network_id]
        former: list[Offer] = []
        present: list[Offer] = []
        for service_id in sorted(services):
            former.append(one.offers.pop(service_id, NOTHING))
            present.append(offer_of(self.state, network_id, service_id, former[-1]))
            if present[-1] != NOTHING:
                one.offers[service_id] = present[-1]
        if former == present:
            return
        members = [self.members[container_id] for container_id in sorted(one.containers)]
        if not any(offer.has_affinity for offer in (*former, *present)):
            self._members.offer_to_all(members, seen_by("", present), seen_by("", former))
            return
        for member in members:
            client = client_of(member.places[network_id])
            self._members.offer(member, seen_by(client, present), seen_by(client, former))

    def _empty(self, network_id: NetworkID, leaving: Sequence[ContainerID]) -> dict[Path, int]:
        """Disconnect containers from a network; return it for `Removals` if none is left."""
        one = self._segments[network_id]
        if one.has_parent:
            for container_id in leaving:
                member = self.members[container_id]
                disconnect(member.attachment.netns_path, member.places[network_id])
            one.containers.difference_update(leaving)
            if not one.containers:
                del self._segments[network_id]
            return {}
        if one.containers <= set(leaving):
            del self._segments[network_id]
            return {one.namespace: one.vni}
        if leaving:
            segment.leave(one.namespace, leaving)
            one.containers.difference_update(leaving)
        return {}

    def _leave_others(
        self, former: ConnectedContainer, kept: Mapping[NetworkID, names.Place]
    ) -> None:
        """Disconnect a container from networks that it has left, or where its link has changed."""
        container_id = former.attachment.container_id
        for network_id, place in former.places.items():
            if kept.get(network_id) != place and network_id in self._segments:
                emptied = self._empty(network_id, [container_id])
                for namespace in emptied:
                    # This does not wait for the network's removal: another link may get the name.
                    segment.leave(namespace, [container_id])
                self._removals.begin(emptied)

    # --- the node's own namespace ---

    def _confine(self) -> None:
        """Keep containers on internal networks only from opening connections by the NAT bridge.

        Before the first update these containers are not known, so the rules stay as they were.
        """
        if self.state.version == 0:
            return
        confined: dict[str, str] = {}
        hidden: set[masquerading.Element] = set()
        for container_id, member in self.members.items():
            if member.node_rules is None:
                member.node_rules = self._members.node_rules(member)
            is_confined, elements = member.node_rules
            hidden.update(elements)
            if is_confined:
                confined[names.link_name(container_id)] = member.attachment.address
        self._underlay.confine(confined)
        self._underlay.hide_clients(hidden)

    def _use_port(self) -> None:
        """Set the node's rules for the cluster's data-path port."""
        if self._underlay.use_port(self.state):
            for one in self._segments.values():
                one.is_known = False
            self._confine()

    def _restate_rules(self) -> None:
        if self.state.version == 0:
            return  # Adopted networks go on working as they are.
        self._use_port()
        self._underlay.restate(self.state)
        self._underlay.guard_encrypted(self.state)
        self._confine()
        self._mesh.repair(self.state)

    def _namespaces(self) -> list[Path]:
        found = sorted(self._run.iterdir()) if self._run.is_dir() else []
        return [path for path in found if names.is_network_namespace(path.name)]

    def _own(self) -> OverlayPeer:
        own = self.state.peers.get(self._node_id)
        if own is None:
            raise UnavailableError(
                "this node has not received its data path address from the managers yet"
            )
        return own

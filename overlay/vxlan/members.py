"""The containers of this node that are on overlay networks: their links, and the services they see.

Like all of `fabric`, which alone uses it, this blocks and is called once at a time.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec
import structlog

from overlay import names
from overlay.api import Attachment
from overlay.kernel.rtnetlink import Message
from overlay.loadbalancer import service_rules
from overlay.loadbalancer.backends import Offer, seen_by
from overlay.macvlan.devices import ParentLinks
from overlay.macvlan.parents import gateways_of
from overlay.state import NetworkState
from overlay.vxlan import masquerading, segment
from proto.ids import ContainerID, NetworkID
from proto.networking.networks import OverlayNetwork

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class ConnectedContainer(msgspec.Struct):
    """A container of this node that is on overlay networks.

    Attributes:
        places: by network, in the order of its links.
        generation: of the rules in its namespace, when they were as they ought to be.
        was_changed: whether the last check found that somebody else had changed them.
        chains: the chains that certainly exist in these rules.
        node_rules: what `NetworkMembers.node_rules` returned; None if its networks have changed.
    """

    attachment: Attachment
    places: dict[NetworkID, names.Place] = msgspec.field(default_factory=dict)
    generation: int = -1
    was_changed: bool = False
    chains: frozenset[str] = frozenset()
    node_rules: tuple[bool, tuple[masquerading.Element, ...]] | None = None


class KernelNetwork(msgspec.Struct):
    """A network that the kernel has.

    Attributes:
        offers: by service, as the containers on the network have them.
        is_known: whether the kernel has the desired state, as far as this daemon knows.
        has_parent: whether it has a parent link, and so neither a namespace nor a VXLAN device.
        lost: the containers whose links on top of that were missing at the last check.
    """

    namespace: Path
    vni: int
    mtu: int = 0
    containers: set[ContainerID] = msgspec.field(default_factory=set)
    offers: dict[str, Offer] = msgspec.field(default_factory=dict)
    is_known: bool = False
    has_parent: bool = False
    lost: frozenset[ContainerID] = frozenset()


class NetworkMembers:
    """Connects containers with what the kernel has of their networks.

    Args:
        state: the node's copy of the cluster's networks.
        networks: those that the kernel has; `fabric` changes them.
        parents: the links of the node on which some networks stand.
        home: descriptor of the node's own namespace.
    """

    def __init__(
        self,
        state: NetworkState,
        networks: Mapping[NetworkID, KernelNetwork],
        parents: ParentLinks,
        home: int,
    ) -> None:
        """Begin without containers."""
        self.containers: dict[ContainerID, ConnectedContainer] = {}
        self._state = state
        self._networks = networks
        self._parents = parents
        self._home = home

    def is_known(self, member: ConnectedContainer) -> bool:
        """Tell whether the kernel has all networks of a container as they ought to be."""
        return all(
            network_id in self._state.networks and self._networks[network_id].is_known
            for network_id in member.places
        )

    def equip(self, member: ConnectedContainer) -> None:
        """Create the links and the services of a container that are missing.

        While one of its networks is unknown this does nothing, since the repair of that network
        does it.
        """
        if not self.is_known(member):
            return
        is_internal = self.is_internal(member)
        way_out = self._way_out(member, is_internal=is_internal)
        entrances = []
        for network_id, place in member.places.items():
            one, network = self._networks[network_id], self._state.networks[network_id]
            entrance = segment.Entrance(
                place=place,
                namespace=one.namespace,
                mtu=one.mtu,
                parent=network.parent,
                gateways=gateways_of(network) if network_id == way_out else (),
                is_cut_off=not self._parents.has(network),
                other_subnets=_other_subnets(network, place),
            )
            entrances.append(entrance)
        services: dict[str, tuple[str, ...]] = {}
        for network_id, place in member.places.items():
            offers = self._networks[network_id].offers.values()
            services |= seen_by(client_of(place), offers)
        try:
            segment.join(member.attachment, entrances, self._home, is_internal=is_internal)
        except FileNotFoundError:
            self._note_gone(member)
        else:
            self.offer(member, services)

    def offer(
        self,
        member: ConnectedContainer,
        desired: dict[str, tuple[str, ...]],
        present: dict[str, tuple[str, ...]] | None = None,
    ) -> None:
        """Let a container reach services by their addresses.

        Args:
            member: the container.
            desired: what it is to reach, as `segment.offer` takes it.
            present: what it has of those that change; None: read that from the kernel.
        """
        if present is not None:
            self.offer_to_all([member], desired, present)
            return
        member.chains = frozenset()
        try:
            member.generation = segment.offer(member.attachment.netns_path, desired)
        except FileNotFoundError:
            self._note_gone(member)
        else:
            member.chains = service_rules.chains_of(desired)

    def offer_to_all(
        self,
        members: Iterable[ConnectedContainer],
        desired: dict[str, tuple[str, ...]],
        present: dict[str, tuple[str, ...]],
    ) -> None:
        """Do the same `offer` in many containers, packing its messages only once."""
        needed = service_rules.chains_of(desired)
        packed: dict[frozenset[str], list[list[Message]]] = {}
        for member in members:
            chains, member.chains = member.chains, frozenset()
            existing = chains & needed
            if existing not in packed:
                changes = service_rules.changes(present, desired, existing)
                packed[existing] = [change.messages() for change in changes]
            try:
                generation = segment.transact(member.attachment.netns_path, packed[existing])
            except FileNotFoundError:
                self._note_gone(member)
            else:
                # Any further transaction is another program's, which the next check must notice.
                if generation == member.generation + len(packed[existing]):
                    member.generation = generation
                member.chains = chains | needed

    def node_rules(
        self, member: ConnectedContainer
    ) -> tuple[bool, tuple[masquerading.Element, ...]]:
        """Return whether the node confines a container, and which clients it hides from it."""
        attachment = member.attachment
        has_route = not (attachment.is_wanted or attachment.is_managed)
        found: list[masquerading.Element] = []
        for network_id, place in member.places.items() if attachment.address else ():
            network = self._state.networks.get(network_id)
            if network is not None and network.parent is None:
                own, subnets = place.interfaces[0], network.subnets
                found += masquerading.elements(
                    attachment.address, own, subnets, has_source_route=has_route
                )
        return self.is_internal(member), tuple(found)

    @staticmethod
    def _note_gone(member: ConnectedContainer) -> None:
        """Note that a container's namespace is gone, because the container is being removed."""
        log.info("container_namespace_gone", container_id=member.attachment.container_id)

    def has_other_rules(self, member: ConnectedContainer) -> bool:
        """Tell whether another program has changed the rules in a container."""
        try:
            present = segment.generation(Path(member.attachment.netns_path))
        except FileNotFoundError:
            return False
        return present != member.generation

    def is_internal(self, member: ConnectedContainer) -> bool:
        """Tell whether a container must not leave the node by the NAT bridge.

        Its networks are internal, or have a way out of their own.
        """
        if member.attachment.is_wanted:
            return False
        networks = [self._state.networks.get(network_id) for network_id in member.places]
        return all(
            network is None or network.is_internal or network.parent is not None
            for network in networks
        )

    def _way_out(self, member: ConnectedContainer, *, is_internal: bool) -> NetworkID | None:
        """Return the network with a parent link by which a container leaves the node.

        That is the one that its user has chosen, or the first if there is no other way.
        """
        found = []
        for network_id, place in member.places.items():
            network = self._state.networks[network_id]
            if network.parent is not None and not network.is_internal:
                if place.is_way_out:
                    return network_id
                found.append(network_id)
        return found[0] if found and is_internal else None


def client_of(place: names.Place) -> str:
    """Return the text that identifies a container to services with affinity."""
    return str(place.interfaces[0].ip)


def _other_subnets(
    network: OverlayNetwork, place: names.Place
) -> tuple[ipaddress.IPv4Network, ...]:
    """Return the IPv4 subnets of a network that has grown, but for the container's own."""
    cidrs = [subnet.cidr for subnet in network.subnets if ":" not in subnet.cidr]
    subnets = map(ipaddress.IPv4Network, cidrs if len(cidrs) > 1 else ())
    return tuple(subnet for subnet in subnets if subnet != place.interfaces[0].network)

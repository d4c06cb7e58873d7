"""The operations on overlay networks, and the rules for their specs."""

from __future__ import annotations

import asyncio
import contextlib
import random
import re
from collections.abc import Iterable
from typing import TYPE_CHECKING

import msgspec

from manager.access.caller import rights_in
from manager.allocator.networks import create_network
from manager.allocator.subnets import is_waiting_for_removal
from manager.control.admission import placed
from manager.control.references import ServiceUse, find_network, names_of
from manager.control.specs.fields import NETWORK_FIELDS
from manager.store import View
from manager.store.git_sources import has_previews
from manager.store.stacks.revisions import forget_removed_stack
from manager.store.tasks.spec_versions import list_needed_specs
from overlay.macvlan.parents import MODES
from proto.errors import (
    DeniedError,
    InvalidError,
    NotImplementedYetError,
    PreconditionError,
)
from proto.ids import NetworkID, new_id
from proto.networking.mtu import OPTION_MTU, check_mtu
from proto.objects import (
    GWBRIDGE_NAME,
    NODE_NETWORKS,
    OVERLAY,
    AttachedContainer,
    Network,
    NetworkAddresses,
    NetworkSpec,
    Node,
    Service,
)
from proto.validation.fields import check_fields

if TYPE_CHECKING:
    from manager.store import Store, Transaction

# Source: moby daemon/names (RestrictedNameChars).
_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")
NAME_LENGTH_MAX = 255

PREDEFINED = ("bridge", *NODE_NETWORKS, GWBRIDGE_NAME)
"""The names of networks that every node has for itself, and which no other network may have."""

OPTION_ENCRYPTED = "encrypted"
DOCKERS_OPTIONS = "com.docker.network."
"""How other options of Docker's networks begin. Stack files have them, and Docker ignores them in a
cluster. A misspelt `encrypted` must not be ignored."""


REMOVAL_SECONDS_MAX = 25.0
"""How long a new network waits for the containers of removed ones to end, if it needs their subnet.

By default a container ends within 10 s after it is told to, and clients leave it 5 s before that. A
manager that passed a request on to the leader waits 30 s for the answer.
"""


def check_network_spec(spec: NetworkSpec) -> None:
    """Refuse a network's spec that breaks a rule.

    Raises:
        InvalidError: a value is wrong; the message names it and what to do.
        DeniedError: the name is that of a network which every node has for itself.
        NotImplementedYetError: the spec asks for something that this version cannot do.
    """
    if not spec.name:
        raise InvalidError("the network has no name: name must be provided")
    if not _NAME.fullmatch(spec.name) or len(spec.name) > NAME_LENGTH_MAX:
        raise InvalidError(
            f"invalid network name {spec.name[:60]!r}: use letters, digits, '_', '.' and '-', "
            "starting with a letter or digit"
        )
    check_fields(NETWORK_FIELDS, spec)
    if spec.name in PREDEFINED:
        raise DeniedError(
            f"operation is not permitted on predefined network {spec.name}, which exists on every "
            "node: choose another name"
        )
    if spec.driver in MODES and spec.config_from:
        _check_node_made(spec)
        return
    if spec.driver != OVERLAY:
        raise NotImplementedYetError(
            f"network {spec.name} requests driver {spec.driver!r}, which this version of swarmd "
            f"does not support for swarm-scoped networks; use {OVERLAY}"
        )
    if spec.is_ingress and (spec.is_attachable or spec.is_internal):
        raise InvalidError(
            f"network {spec.name} is an ingress network: it cannot be attachable or internal"
        )
    _check_options(spec)


def _check_node_made(spec: NetworkSpec) -> None:
    """Refuse settings of a network that each node makes by its own."""
    if spec.subnets or spec.options or spec.has_ipv6 or not spec.has_ipv4:
        raise DeniedError(
            "user specified configurations are not supported if the network depends on a "
            f"configuration network: network {spec.name} takes its settings from "
            f"{spec.config_from} on each node, so omit --subnet, --ipv6, --opt and similar options"
        )
    if spec.is_ingress:
        raise InvalidError(f"network {spec.name} cannot be an ingress network: use {OVERLAY}")


def _check_options(spec: NetworkSpec) -> None:
    check_mtu(spec)
    for name in sorted(spec.options):
        if name != OPTION_ENCRYPTED and not name.startswith(DOCKERS_OPTIONS):
            raise InvalidError(
                f"network {spec.name} has the unknown option {name[:60]!r}: the supported options "
                f"are {OPTION_ENCRYPTED} and {OPTION_MTU}"
            )


def note_on(spec: NetworkSpec) -> str:
    """Return a sentence about options of a network that have no effect; "" if all have one."""
    known = {OPTION_ENCRYPTED, OPTION_MTU}
    names = ", ".join(sorted(spec.options.keys() - known))
    return f"network {spec.name}: these options are ignored in a swarm: {names}" if names else ""


class NetworkControl:
    """The operations on networks.

    The argument `ref` of its methods is an ID, a name, or the beginning of an ID that no other has.
    """

    def __init__(self, store: Store, rng: random.Random) -> None:
        """Change networks in `store`; `rng` draws IDs."""
        self._store = store
        self._rng = rng

    def all(self) -> list[Network]:
        """Return all networks except those that are being removed, sorted by name."""
        rows = (row for row in self._store.view().networks if not row.removed_at)
        return sorted(rows, key=lambda network: (network.spec.name, network.id))

    def get(self, ref: str) -> Network:
        """Return one network.

        Raises:
            NotFoundError: there is no such network.
            InvalidError: `ref` fits several networks.
        """
        return find_network(self._store.view(), ref)

    def users(self, network: Network) -> list[Service]:
        """Return the services on a network, in the order of their names."""
        return users_of(self._store.view(), network)

    def peers(self, network: Network) -> list[Node]:
        """Return the nodes with containers on a network, by name; for the ingress network all."""
        view, key = self._store.view(), (network.id, "")
        ids: set[str] = {task.node_id for task in view.tasks.find("address", key)}
        ids.update(view.nodes.find_ids("address", key))
        nodes = (node for node in view.nodes if node.id in ids or network.spec.is_ingress)
        return sorted(nodes, key=lambda node: (node.name, node.id))

    def addresses_on(self, network: Network) -> frozenset[str]:
        """Return the addresses that tasks, services and single containers have on a network."""
        return addresses_on(self._store.view(), network.id)

    def unused(self) -> list[Network]:
        """Return the networks that nobody uses, except the ingress network."""
        view = self._store.view()
        users = index_network_users(view)
        return [
            network
            for network in self.all()
            if not network.spec.is_ingress
            and not users[network.id]
            and not view.nodes.count("address", (network.id, ""))
        ]

    async def create(self, spec: NetworkSpec, *, network_id: str = "") -> NetworkID:
        """Create a network with its subnets and VXLAN identifier, and return its ID.

        Args:
            spec: the network's spec.
            network_id: the new network's ID. A caller that may have to try again draws it, so that
                the second attempt does not create another network. If it is "", an ID is drawn
                here.

        Raises:
            InvalidError: the spec breaks a rule.
            DeniedError: the name is that of a network which every node has for itself.
            ConflictError: another network has the name or a subnet, or is the ingress network
                already.
            ResourceExhaustedError: no subnet or identifier is free.
            NotImplementedYetError: the spec asks for something that this version cannot do.
        """
        check_network_spec(spec)
        new = NetworkID(network_id or new_id(self._rng))

        def change(tx: Transaction) -> None:
            if network_id and new in tx.networks:
                return  # An earlier attempt has created the network.
            create_network(tx, new, spec, placed(tx, "network", spec))

        await self.displace_previews(spec)
        await self.wait_for_removals(spec)
        await self._store.update(change)
        return new

    async def displace_previews(self, *specs: NetworkSpec) -> None:
        """Stop the previews that have subnets which new networks need."""
        view = self._store.view()
        if has_previews(view) and not all(view.networks.count("name", spec.name) for spec in specs):
            from manager.control.displacing import displace_for_networks  # noqa: PLC0415 -- only then

            await self._store.update(lambda tx: displace_for_networks(tx, specs))

    async def wait_for_removals(self, spec: NetworkSpec) -> None:
        """Wait until containers have left the removed networks whose subnets a new one needs.

        If that takes too long, this returns all the same: the transaction says what is in the way.
        """

        def is_waiting() -> bool:
            view = self._store.view()
            return view.cluster is not None and is_waiting_for_removal(view, view.cluster, spec)

        if not is_waiting():
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(REMOVAL_SECONDS_MAX), self._store.watch(Network) as watch:
                async for _ in watch:
                    if not is_waiting():
                        return

    async def remove(self, ref: str) -> None:
        """Remove a network that no service uses.

        Its name is free at once. Its subnets and VXLAN identifier are free when no container is on
        the network any more.

        Raises:
            NotFoundError: there is no such network.
            PreconditionError: services use the network; the message has their names.
        """

        def change(tx: Transaction) -> None:
            network = find_network(tx, ref)
            refuse_used_network(tx, network, index_network_users(tx)[network.id])
            tx.update(msgspec.structs.replace(network, removed_at=tx.now))
            forget_removed_stack(tx, network.spec.labels)

        await self._store.update(change)


def users_of(view: View, network: Network) -> list[Service]:
    """Return the services whose specs name a network, sorted by name."""
    found = {
        service.id: service
        for key in (network.id, network.spec.name)
        for service in view.services.find("network", key)
    }
    return sorted(found.values(), key=lambda service: service.spec.name)


def addresses_on(view: View, network_id: NetworkID) -> frozenset[str]:
    """Return the addresses on a network that have an owner."""
    key = (network_id, "")
    places: list[NetworkAddresses | AttachedContainer] = []
    for task in view.tasks.find("address", key):
        places += task.networks
    for service in view.services.find("address", key):
        places += service.endpoint.virtual
    for node in view.nodes.find("address", key):
        places += node.attachments
    return frozenset(
        address for place in places if place.network_id == network_id for address in place.addresses
    )


def index_network_users(view: View) -> dict[str, list[ServiceUse]]:
    """Return the services that need each network, by its ID. Ports use the ingress network."""
    users: dict[str, list[ServiceUse]] = {
        network.id: [(service, "") for service in users_of(view, network)]
        for network in view.networks
    }
    ingress = [network.id for network in view.networks if network.spec.is_ingress]
    for service in view.services:
        for spec in list_needed_specs(view, service)[1:]:
            for target in {place.target for place in spec.task.networks} & users.keys():
                if (service, "") not in users[target]:
                    users[target].append((service, "paused update"))
        if any(port.publish_mode == 0 for port in service.endpoint.ports):
            for network_id in ingress:
                users[network_id].append((service, "published port"))
    return users


def refuse_used_network(view: View, network: Network, users: Iterable[ServiceUse]) -> None:
    """Refuse to remove a network that has users, or a standalone container."""
    services = names_of(view, (service for service, _ in users))
    for node in view.nodes.find("address", (network.id, "")):
        for one in node.attachments:
            if one.network_id == network.id:
                # The cluster's state does not know the collection of the container.
                who = (
                    f"container {one.request.container_id[:12]} on node {node.description.hostname}"
                )
                raise PreconditionError(
                    f"network {network.spec.name} is in use by "
                    f"{who if rights_in(view).is_admin else 'a standalone container'}: "
                    "disconnect the container first"
                )
    if services:
        raise PreconditionError(
            f"network {network.spec.name} is in use by service {', '.join(services[:5])}"
            f"{' and others' if len(services) > 5 else ''}: "  # noqa: PLR2004 -- enough to go on
            "detach or remove the service first"
        )

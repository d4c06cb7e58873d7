"""Connects stand-alone containers with networks of the cluster that are attachable.

The managers give a container its addresses, and tell all nodes on the network of it. This node
tells the managers which of its containers want to be on which network, always of all of them: when
that changes, and when a new session shows that the managers know something else. So containers that
are gone are forgotten, whatever was lost in between.

The networks themselves are those of tasks. A container reaches the outside by one of its bridge
networks, or by its gateway interface; see `layout`.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
from collections.abc import Awaitable, Callable, Mapping, Sequence

import msgspec
import structlog

from overlay.api import Attachment
from overlay.names import mac_of
from proto.errors import (
    ConflictError,
    InvalidError,
    NotFoundError,
    ResourceExhaustedError,
    SwarmError,
    UnavailableError,
)
from proto.ids import ContainerID, NetworkID
from proto.networking.networks import NetworkPlace
from proto.objects import ATTACHMENTS_BYTES_MAX, AttachedContainer, AttachmentRequest, Node
from proto.text import quoted
from worker.network.addressing import PlaceRequest
from worker.network.networking import ContainerNetworks, NameSettings
from worker.standalone import layout
from worker.task.summary import NetworkMembership

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

ANSWER_SECONDS_MAX = 20.0
"""How long a container that starts waits for the managers. An election takes a few seconds."""

Ask = Callable[[Sequence[AttachmentRequest]], Awaitable[None]]


class ClusterNetworks:
    """The places of this node's stand-alone containers on networks of the cluster."""

    def __init__(
        self,
        networks: ContainerNetworks,
        ask: Ask,
        *,
        is_member: Callable[[], bool],
        new_id: Callable[[], str],
    ) -> None:
        """Begin without containers.

        Args:
            networks: connects containers with the networks of the cluster.
            ask: sends the managers the requests of all containers. The answer comes by `heard`. It
                raises `UnavailableError` if there is no session with a manager.
            is_member: tells whether this node is in a cluster.
            new_id: draws the ID of a request.
        """
        self._networks = networks
        self._ask = ask
        self._is_in_cluster = is_member
        self._new_id = new_id
        self._wanted: dict[ContainerID, tuple[AttachmentRequest, ...]] = {}
        self._places: dict[ContainerID, tuple[AttachedContainer, ...]] = {}
        self._connected: set[ContainerID] = set()
        # Before the containers of an earlier daemon are known, nothing may be said of them.
        self._is_adopted = False
        self._answers: dict[str, AttachedContainer] = {}
        self._has_answers = asyncio.Event()
        self._asking = asyncio.Lock()
        self._telling: asyncio.Task[None] | None = None
        self._must_tell = False

    @property
    def is_member(self) -> bool:
        """Whether this node is in a cluster."""
        return self._is_in_cluster()

    def adopt(self, live: Mapping[ContainerID, tuple[AttachedContainer, ...]]) -> None:
        """Take over the places of running containers."""
        for container_id, places in live.items():
            if places:
                self._keep(container_id, places)
        self._is_adopted = True

    def guests(self, bridged: Mapping[ContainerID, Attachment]) -> dict[ContainerID, Attachment]:
        """Return which of these containers are on networks of the cluster."""
        found = {one: place for one, place in bridged.items() if one in self._places}
        self._connected = set(found)
        return found

    # --- the managers ---

    def heard(self, node: Node) -> None:
        """Take the managers' answers, which this node's row has; correct what they know."""
        self._answers = {one.request.id: one for one in node.attachments}
        self._has_answers.set()
        known = {(one.request.id, one.request.names) for one in node.attachments}
        wanted = {(one.id, one.names) for requests in self._wanted.values() for one in requests}
        if self._is_adopted and known != wanted:
            self._tell()

    def left(self) -> None:
        """Forget the cluster, whose networks this node does not have any more."""
        self._wanted.clear()
        self._places.clear()
        self._connected.clear()
        self._answers.clear()

    def _tell(self) -> None:
        """Tell the managers in the background; if that fails, the next session repeats it."""
        self._must_tell = True
        if self._telling is None or self._telling.done():
            self._telling = asyncio.create_task(self._told())

    async def _told(self) -> None:
        while self._must_tell:
            self._must_tell = False  # What changes from now on needs another message.
            try:
                await self._say()
            except SwarmError as error:
                log.info("managers_not_told_of_containers", reason=error.message)

    async def _say(self) -> None:
        async with self._asking:
            await self._ask([one for requests in self._wanted.values() for one in requests])

    async def place(
        self, container_id: ContainerID, requests: Sequence[PlaceRequest], names: tuple[str, ...]
    ) -> tuple[AttachedContainer, ...]:
        """Get a container's addresses on exactly these networks; it keeps those that it has.

        Raises:
            InvalidError: a name cannot be one.
            NotFoundError: a network does not exist.
            UnavailableError: no manager answers.
            ConflictError: the managers refuse; the message has the reason.
            ResourceExhaustedError: too many containers of this node are on networks.
        """
        had = {one.request.network: one for one in self._places.get(container_id, ())}
        asked = tuple(
            had[one.network].request
            if one.network in had
            else AttachmentRequest(
                id=self._new_id(),
                container_id=container_id,
                network=one.network,
                names=tuple(dict.fromkeys((*names, *one.aliases))),
                addresses=tuple(text for text in (one.address, one.address6) if text),
                mac=one.mac,
            )
            for one in requests
        )
        for request in asked:
            if not request.has_usual_texts:
                raise InvalidError(
                    f"the network {quoted(request.network)}, or a name or address on it, is too "
                    "long, or has characters that cannot be printed"
                )
        others = [
            each
            for key, requests in self._wanted.items()
            if key != container_id
            for each in requests
        ]
        if len(msgspec.msgpack.encode([*others, *asked])) > ATTACHMENTS_BYTES_MAX:
            raise ResourceExhaustedError(
                "too many standalone containers on this node are attached to swarm networks: use "
                "a service"
            )
        former = self._wanted.get(container_id, ())
        self._want(container_id, asked)
        if asked == former:
            return self._places.get(container_id, ())
        try:
            async with asyncio.timeout(ANSWER_SECONDS_MAX):
                found = await self._answered(asked)
        except TimeoutError as error:
            self._want(container_id, former)
            raise UnavailableError(
                f"the managers did not respond within {ANSWER_SECONDS_MAX:.0f} s to the request "
                f"to attach the container to network {asked[0].network}; check that the swarm has "
                "a leader"
            ) from error
        except BaseException:
            self._want(container_id, former)
            raise
        try:
            _check_answers(found)
            found = await self._completed(container_id, found)
        except BaseException:
            self._want(container_id, former)
            self._tell()
            raise
        self._keep(container_id, found)
        return self._places.get(container_id, ())

    async def _completed(
        self, container_id: ContainerID, found: tuple[AttachedContainer, ...]
    ) -> tuple[AttachedContainer, ...]:
        """Choose the addresses on networks where the managers leave that to the node."""
        if all(one.addresses for one in found):
            return found
        places = tuple(
            NetworkPlace(network_id=one.network_id, addresses=one.addresses) for one in found
        )
        wanted = {one.network_id: one.request.addresses for one in found}
        chosen = await self._networks.place(container_id, places, wanted)
        return tuple(
            msgspec.structs.replace(one, addresses=place.addresses)
            for one, place in zip(found, chosen, strict=True)
        )

    async def _answered(self, asked: Sequence[AttachmentRequest]) -> tuple[AttachedContainer, ...]:
        with contextlib.suppress(UnavailableError):
            await self._say()  # Without a session, `heard` repeats it when there is one.
        while not all(one.id in self._answers for one in asked):
            self._has_answers.clear()
            await self._has_answers.wait()
        return tuple(self._answers[one.id] for one in asked)

    def _want(self, container_id: ContainerID, requests: tuple[AttachmentRequest, ...]) -> None:
        self._wanted[container_id] = requests
        if not requests:
            del self._wanted[container_id]

    def _keep(self, container_id: ContainerID, places: tuple[AttachedContainer, ...]) -> None:
        """Remember a container's places; from now on it asks for the addresses that it has."""
        kept = tuple(
            msgspec.structs.replace(
                one,
                request=msgspec.structs.replace(
                    one.request, addresses=tuple(each.partition("/")[0] for each in one.addresses)
                ),
            )
            for one in places
        )
        self._want(container_id, tuple(one.request for one in kept))
        self._places[container_id] = kept
        if not places:
            del self._places[container_id]

    # --- the kernel ---

    def has(self, container_id: ContainerID) -> bool:
        """Tell whether a container has a place on a network of the cluster."""
        return container_id in self._places

    def interfaces(
        self, container_id: ContainerID, requests: Mapping[str, PlaceRequest]
    ) -> list[layout.ContainerInterface]:
        """Describe the interfaces for a container's places; `requests` are by network."""
        places = self._places.get(container_id, ())
        known = {network.id: network for network in self._networks.here()} if places else {}
        return [
            layout.on_network(
                layout.ContainerInterface(
                    kind="overlay",
                    request=requests.get(
                        place.request.network, PlaceRequest(place.request.network)
                    ),
                    network_id=place.network_id,
                    is_of_cluster=True,
                    addresses=place.addresses,
                    mac=place.request.mac,
                ),
                known.get(place.network_id),
            )
            for place in places
        ]

    async def attach(
        self,
        attachment: Attachment,
        names: NameSettings = NameSettings(),  # noqa: B008 -- frozen
        places: tuple[NetworkPlace, ...] = (),
    ) -> None:
        """Connect a container with the networks of its places, or as `places` describes them.

        Raises:
            SwarmError: the kernel refuses, or a network is not there.
        """
        container_id = attachment.container_id
        places = places or tuple(
            NetworkPlace(network_id=one.network_id, addresses=one.addresses, mac=one.request.mac)
            for one in self._places[container_id]
        )
        self._connected.add(container_id)
        await self._networks.attach(container_id, places, names, guest=attachment)

    async def disconnect(self, container_id: ContainerID) -> None:
        """Take a container off the networks in the kernel; it keeps its places.

        Raises:
            SwarmError: the kernel refuses, or does not answer.
        """
        if container_id in self._connected:
            await self._networks.detach(container_id)
            self._connected.discard(container_id)

    async def detach(self, container_id: ContainerID) -> None:
        """Take a container off all networks, and give up its addresses; idempotent.

        Raises:
            SwarmError: the kernel refuses, or does not answer.
        """
        await self.disconnect(container_id)
        if container_id in self._wanted:
            self._keep(container_id, ())
            self._tell()

    # --- what clients see ---

    def rename(self, container_id: ContainerID, former: str, name: str) -> None:
        """Let another name lead to a container."""
        places = tuple(
            msgspec.structs.replace(
                one,
                request=msgspec.structs.replace(
                    one.request,
                    names=tuple(name if each == former else each for each in one.request.names),
                ),
            )
            for one in self._places.get(container_id, ())
        )
        if places:
            self._keep(container_id, places)
            self._tell()

    def membership(self, container_id: ContainerID, network: str) -> NetworkMembership | None:
        """Describe a container's place on a network; None if it has none there."""
        places = self._places.get(container_id, ())
        one = next((one for one in places if one.request.network == network), None)
        if one is None:
            return None
        known = {each.id: each for each in self._networks.here()}.get(NetworkID(one.network_id))
        gateways = {":" in each.cidr: each.gateway for each in (known.subnets if known else ())}
        address = next((each for each in one.addresses if ":" not in each), "")
        address6 = next((each for each in one.addresses if ":" in each), "")
        return NetworkMembership(
            name=known.name if known is not None else network,
            network_id=one.network_id,
            address=address,
            gateway=gateways.get(False, "") if address else "",
            address6=address6,
            gateway6=gateways.get(True, "") if address6 else "",
            mac=one.request.mac or mac_of(ipaddress.ip_interface(address or address6).ip),
            names=one.request.names,
        )

    def names_of(self, name: str) -> frozenset[str]:
        """Return the name and the ID of a network that this node knows; empty for any other."""
        for one in self._networks.here():
            if name in {one.id, one.name}:
                return frozenset({one.id, one.name})
        return frozenset()

    def on(self, network_id: NetworkID) -> Mapping[ContainerID, AttachedContainer]:
        """Return the containers on a network, with their places."""
        return {
            container_id: one
            for container_id, places in self._places.items()
            for one in places
            if one.network_id == network_id
        }


def _check_answers(found: Sequence[AttachedContainer]) -> None:
    """Raise what the managers refuse, or what is wrong with their answers together.

    Raises:
        NotFoundError: a network does not exist.
        ConflictError: a container may not join one, or names one twice.
    """
    refused = next((one for one in found if one.error), None)
    if refused is not None:
        if refused.error.endswith("not found"):
            raise NotFoundError("network", refused.request.network, refused.error)
        raise ConflictError(refused.error)
    if len({one.network_id for one in found}) < len(found):
        raise ConflictError("the container lists the same network twice, by name and by ID")

"""Gives stand-alone containers their places on the cluster's networks. Pure.

A node asks for all its containers at once: whenever that changes, and when it opens a session. So a
request that is lost does no harm, and a container that is gone leaves nothing behind.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Sequence

import msgspec

from manager.allocator.addresses import AddressAllocator
from manager.allocator.endpoints import network_of
from manager.store import Transaction, View
from overlay.names import mac_of, refuse_taken_mac
from proto.errors import ConflictError, DeniedError, InvalidError, SwarmError
from proto.ids import NodeID
from proto.objects import (
    PREDEFINED_NETWORKS,
    AttachedContainer,
    AttachmentRequest,
    Network,
    NetworkAddresses,
)


def attach_containers(
    tx: Transaction, node_id: NodeID, wanted: Sequence[AttachmentRequest]
) -> None:
    """Give a node's stand-alone containers their places on networks of the cluster.

    A container keeps the place that it has. One that cannot have a place gets the reason.

    Args:
        tx: the transaction that changes the node's row.
        node_id: the node; if it was removed, nothing happens.
        wanted: all that the node asks for.
    """
    node = tx.nodes.get(node_id)
    if node is None:
        return
    ids = {one.id for one in wanted}
    had = {one.request.id: one for one in node.attachments if one.network_id}
    # The addresses of containers that are gone are free for the others.
    kept = tuple(one for key, one in had.items() if key in ids)
    node = tx.update(msgspec.structs.replace(node, attachments=kept))
    addresses = AddressAllocator(tx)
    places: list[AttachedContainer] = []
    for one in wanted:
        former = had.get(one.id)
        if former is None:
            places.append(_attached(tx, addresses, one, places))
        else:
            # Only of a new request is it known that nobody else has the MAC address.
            same = msgspec.structs.replace(one, mac=former.request.mac)
            places.append(msgspec.structs.replace(former, request=same))
    tx.update(msgspec.structs.replace(node, attachments=tuple(places)))


def _attached(
    view: View,
    addresses: AddressAllocator,
    request: AttachmentRequest,
    others: Iterable[AttachedContainer],
) -> AttachedContainer:
    try:
        network = network_of(view, request.network)
        name = network.spec.name
        if network.id in PREDEFINED_NETWORKS or network.spec.is_ingress:
            raise InvalidError(f"containers cannot join network {name}")
        if not network.spec.is_attachable:
            raise DeniedError(
                f"Could not attach to network {name}: network {name} not manually attachable. "
                "Create it with --attachable to allow standalone containers"
            )
        for text in request.addresses:
            _check_address(text)
        place = addresses.allocate(network, request.id, request.addresses)
        if request.mac and place.addresses:
            present = [
                one
                for node in view.nodes.find("address", (network.id, ""))
                for one in node.attachments
            ]
            _refuse_used_mac(network, request.mac, place, (*present, *others))
    except SwarmError as error:
        return AttachedContainer(request=request, error=error.message)
    return AttachedContainer(
        request=request, network_id=place.network_id, addresses=place.addresses
    )


def _refuse_used_mac(
    network: Network, mac: str, place: NetworkAddresses, present: Iterable[AttachedContainer]
) -> None:
    """Refuse a MAC address that another container on the network has, or may get.

    Most have one that follows from their IP address.

    Raises:
        ConflictError: the message has the remedy.
    """
    name = network.spec.name
    taken = {one.request.mac for one in present if one.network_id == network.id}
    refuse_taken_mac(mac, taken, name)
    address = ipaddress.IPv4Address(bytes.fromhex(mac.replace(":", ""))[2:])
    is_derived = mac == mac_of(address) and any(
        address in ipaddress.IPv4Network(one.subnet)
        for one in network.subnets
        if ":" not in one.subnet
    )
    if is_derived and str(address) != place.addresses[0].partition("/")[0]:
        raise ConflictError(
            f"MAC address {mac} belongs to address {address} of network {name}: request that "
            "address with --ip, or choose another MAC address"
        )


def _check_address(text: str) -> None:
    try:
        ipaddress.ip_address(text)
    except ValueError as error:
        raise InvalidError(f"invalid IP address: {text}") from error

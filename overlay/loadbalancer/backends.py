"""Computes the backends of each virtual address on a network. Pure.

An offer is one service's place on one network: its virtual addresses, each with the addresses of
the serving endpoints in slots. Slots are kept from offer to offer as far as possible, so that a
change touches few elements in the kernel. All containers of the node on the network see the same
offers, but for services with affinity, which give each client one endpoint.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from overlay.loadbalancer import service_rules
from overlay.state import NetworkState
from proto.ids import NetworkID


class Offer(msgspec.Struct, frozen=True):
    """A service's virtual addresses, and the endpoints' addresses behind each in slot order."""

    slots: dict[str, tuple[str, ...]] = {}
    has_affinity: bool = False


NOTHING = Offer()


def offer_of(state: NetworkState, network_id: NetworkID, service_id: str, former: Offer) -> Offer:
    """Compute a service's offer; `NOTHING` if the network has no such service."""
    service = state.services.get(network_id, {}).get(service_id)
    if service is None or not service.addresses:
        return NOTHING
    serving = state.serving(network_id, service_id).values()
    backends = [address for endpoint in serving for address in endpoint.addresses]
    slots = {
        address: service_rules.arranged(
            former.slots.get(address, ()),
            [backend for backend in backends if (":" in backend) == (":" in address)],
        )
        for address in service.addresses
    }
    return Offer(slots, service.has_affinity)


def seen_by(client: str, offers: Iterable[Offer]) -> dict[str, tuple[str, ...]]:
    """Merge offers as one client sees them.

    Args:
        client: any text that stays the same for the client.
        offers: of one network.
    """
    services: dict[str, tuple[str, ...]] = {}
    for offer in offers:
        if offer.has_affinity:
            services |= {
                address: service_rules.assigned(client, slots)
                for address, slots in offer.slots.items()
            }
        else:
            services |= offer.slots
    return services

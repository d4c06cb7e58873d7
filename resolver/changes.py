"""Turns a `NetworkUpdate` into requests of bounded size for the resolver's process.

The process answers DNS queries between two requests, so a large update delays no answer. Names that
a complete copy no longer contains are removed with its last request; until then they still resolve.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator, Sequence
from typing import Any

from proto.networking.networks import NetworkUpdate

RECORDS_MAX = 128
"""The most services, and the most endpoints, in one request."""


def parts(update: NetworkUpdate) -> Iterator[tuple[Any, ...]]:
    """Yield the arguments for each call of `Zone.update`. An update of usual size is one call."""
    services = [
        (service.network_id, service.id.encode(), service.names, _pack(service.addresses))
        for service in update.services
    ]
    endpoints = [
        (
            endpoint.network_id,
            endpoint.id.encode(),
            endpoint.names,
            _pack(endpoint.addresses),
            endpoint.service_id.encode() if endpoint.is_serving else b"",
        )
        for endpoint in update.endpoints
    ]
    networks = tuple((network.id, network.name) for network in update.networks)
    gone = (
        update.removed_networks,
        tuple((network_id, one.encode()) for network_id, one in update.removed_services),
        tuple((network_id, one.encode()) for network_id, one in update.removed_endpoints),
    )
    count = max(1, -(-max(len(services), len(endpoints)) // RECORDS_MAX))
    for index in range(count):
        batch = slice(index * RECORDS_MAX, (index + 1) * RECORDS_MAX)
        is_first, is_last = index == 0, index == count - 1
        yield (
            (networks if is_first else (), tuple(services[batch]), tuple(endpoints[batch])),
            gone if is_last else ((), (), ()),
            is_last,
            update.is_complete,
        )


def _pack(addresses: Sequence[str]) -> bytes:
    """Join the addresses of a record in binary form, IPv4 before IPv6."""
    ordered = sorted(addresses, key=lambda address: ":" in address)
    return b"".join(
        socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address)
        for address in ordered
    )

"""Decides whether a node's machine has a new address. Pure.

A state directory that was copied to another machine looks the same at first: in both cases the
machine does not have the node's address. `copies` distinguishes the two.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from node.host.addresses import InterfaceAddress
from node.stored.identity import Identity
from proto.parsing.address import join_port, split_port


def is_own(advertise_addr: str, machine: Sequence[InterfaceAddress]) -> bool:
    """Tell whether the advertised address belongs to this machine; behind a NAT it does not."""
    host = split_port(advertise_addr, "address")[0]
    return any(address.address == host for address in machine)


def has_moved(identity: Identity, machine: Sequence[InterfaceAddress]) -> bool:
    """Tell whether the node advertised an address of its machine which this machine does not have.

    A machine without addresses has no network yet.
    """
    return (
        identity.is_own_address and bool(machine) and not is_own(identity.advertise_addr, machine)
    )


def moved(identity: Identity, host: str) -> Identity:
    """Return the identity with a new address, also for listening if it listened on the old one."""
    old, port = split_port(identity.advertise_addr, "address")
    listen, listen_port = split_port(identity.listen_addr, "address")
    return msgspec.structs.replace(
        identity,
        advertise_addr=join_port(host, port),
        listen_addr=join_port(host if listen == old else listen, listen_port),
    )

"""Finds the machine's new address after it has lost the one that the node advertises."""

from __future__ import annotations

from collections.abc import Sequence

import structlog

from node.host.addresses import LISTEN_DEFAULT, resolve_advertise
from node.host.machine import address_towards, machine_addresses
from node.statemachine.moving import has_moved
from node.stored.identity import Identity
from proto.errors import InvalidError
from proto.parsing.address import split_port
from proto.sessions.managers import ManagerPeer

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


def find_new_address(identity: Identity, peers: Sequence[ManagerPeer], requested: str) -> str:
    """Return the requested address, else that on the way to a manager, or the machine's only one.

    Args:
        identity: the node's identity, with the old address.
        peers: the other managers.
        requested: an address or interface, or "".

    Returns:
        "" if the old address is still right, or if the new one is not clear.
    """
    machine = machine_addresses()
    if not has_moved(identity, machine):
        return ""
    ways = (address_towards(peer.address) for peer in peers)
    host = "" if requested else next((way for way in ways if way), "")
    if not host:
        try:
            chosen = resolve_advertise(requested, LISTEN_DEFAULT, machine)
        except InvalidError as error:
            log.warning("address_lost", address=identity.advertise_addr, error=error.message)
            return ""
        host = split_port(chosen, "address")[0]
    log.warning("address_changed", old=identity.advertise_addr, new=host)
    return host

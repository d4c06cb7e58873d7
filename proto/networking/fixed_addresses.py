"""The addresses that a user has chosen for a service's tasks on a network. Pure.

They are an option of the network's driver, which every client can send with a service's attachment
(`--network name=app,driver-opt=swarm.ip=10.0.5.10`); the program `swarm` has `ip=` and `ip6=` for
it, and compose files `ipv4_address` and `ipv6_address`. The option has the address of slot 1. Slot
2 has the next one, and so on.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping

from proto.errors import InvalidError

IPV4_OPTION, IPV6_OPTION = "swarm.ip", "swarm.ip6"

IPAddress = ipaddress.IPv4Address | ipaddress.IPv6Address


def has_fixed_address(options: Mapping[str, str]) -> bool:
    """Tell whether the options of an attachment choose addresses."""
    return IPV4_OPTION in options or IPV6_OPTION in options


def fixed_addresses(options: Mapping[str, str], slot: int) -> tuple[IPAddress, ...]:
    """Return the addresses that the options of an attachment choose for a slot, one of each family.

    Raises:
        InvalidError: an option is not an address, or the slot is beyond the last one.
    """
    found: list[IPAddress] = []
    for option, kind, example in (
        (IPV4_OPTION, ipaddress.IPv4Address, "10.0.5.10"),
        (IPV6_OPTION, ipaddress.IPv6Address, "fd00::10"),
    ):
        if option in options:
            text = options[option]
            try:
                found.append(kind(text) + (slot - 1))
            except ValueError as error:
                raise InvalidError(
                    f"the network option {option} is {text[:60]!r}: use the IP address of the "
                    f"first task, such as {example}; the other tasks get the following addresses"
                ) from error
    return tuple(found)

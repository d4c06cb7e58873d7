"""The node's own addresses, which callers without `host.access` must not reach. Pure.

Programs on loopback trust whoever connects, and link-local addresses have the metadata service of a
cloud, with the machine's credentials.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable

from proto.errors import DeniedError
from proto.parsing.address import METADATA_ADDRESSES
from proto.text import printable

_METADATA_SERVICES = frozenset(map(ipaddress.ip_address, METADATA_ADDRESSES))
_DENIED = "access denied: "


def _parsed(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    address = ipaddress.ip_address(text.partition("%")[0])
    return getattr(address, "ipv4_mapped", None) or address


def are_loopback(addresses: Iterable[str]) -> bool:
    """Tell whether a host has only loopback addresses."""
    return all(_parsed(text).is_loopback for text in addresses)


def is_node_local(text: str) -> bool:
    """Tell whether an IP address is a loopback, link-local or metadata address."""
    address = _parsed(text)
    is_own = address.is_loopback or address.is_unspecified
    return is_own or address.is_link_local or address in _METADATA_SERVICES


def needs_host_access(what: str) -> DeniedError:
    """Return the error for something that only callers with `host.access` may do."""
    return DeniedError(f"{_DENIED}{what} needs the permission host.access")


def is_own_denial(error: DeniedError) -> bool:
    """Tell whether an error comes from `needs_host_access`, and not from a registry."""
    return error.message.startswith(_DENIED)


def check_addresses(host: str, addresses: Iterable[str]) -> None:
    """Deny a host that has a loopback, link-local or metadata address."""
    if any(map(is_node_local, addresses)):
        shown = printable(host, 300)
        raise needs_host_access(f"reaching {shown}, a loopback or link-local address of the node,")

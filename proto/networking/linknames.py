"""The rule for names that users give to network interfaces. Pure."""

from __future__ import annotations

import re

OPTION_INTERFACE = "com.docker.network.endpoint.ifname"
"""The option of a container's or a service's network that names its interface."""

LINK_NAME_LENGTH_MAX = 15
"""`struct ifreq` leaves room for 15 characters and the closing zero."""

# The kernel allows more, but these characters mean nothing special to nft, iptables and XML.
_LINK_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@-]*")
# The first two name directories of /proc/sys/net that are not those of a link.
_RESERVED = frozenset({"all", "default", "lo"})


def link_name_fault(name: str, length_max: int = LINK_NAME_LENGTH_MAX) -> str:
    """Say why a text cannot name an interface; "" if it can."""
    if len(name) > length_max or not _LINK_NAME.fullmatch(name):
        return f"use at most {length_max} letters, digits and the characters _ . @ -"
    return "the kernel reserves this name" if name in _RESERVED else ""

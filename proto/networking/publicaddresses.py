"""The addresses at which visitors and remote clients reach a node. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from typing import TYPE_CHECKING

from proto.errors import InvalidError
from proto.text import printable

if TYPE_CHECKING:
    from proto.objects import Node

PUBLIC_ADDRESS_LABEL = "swarm.public-address"
"""A label of nodes: IP addresses with commas between them, or nothing for none."""
_ADDRESSES_MAX = 8


def read_public_label(labels: Mapping[str, str]) -> list[str]:
    """Return the addresses in a node's label.

    Raises:
        InvalidError: it has something else.
    """
    words = list(filter(None, map(str.strip, labels.get(PUBLIC_ADDRESS_LABEL, "").split(","))))
    problem = (
        f"the node label {PUBLIC_ADDRESS_LABEL} is {printable(','.join(words), 100)!r}: use up "
        f"to {_ADDRESSES_MAX} IP addresses, such as 192.0.2.1,2001:db8::1"
    )
    try:
        found = [ipaddress.ip_address(word) for word in words]
    except ValueError:
        raise InvalidError(problem) from None
    if len(found) > _ADDRESSES_MAX or any("%" in word for word in words):
        raise InvalidError(problem)
    return list(map(str, found))


def list_public_addresses(node: Node) -> list[str]:
    """Return those of a node's label, or else its only global address of each family."""
    if PUBLIC_ADDRESS_LABEL in node.spec.labels:
        try:
            return read_public_label(node.spec.labels)
        except InvalidError:
            return []  # The label is older than its meaning.
    own = [ip for ip in map(ipaddress.ip_address, node.description.addresses) if ip.is_global]
    families = ([ip for ip in own if ip.version == version] for version in (4, 6))
    return [str(found[0]) for found in families if len(found) == 1]

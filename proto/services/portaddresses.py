"""The address of each published port, for a service that has several. Pure.

This label lists the ports that do not have `swarm.publish.address`. In a Compose project that is
the loopback address, so a version that does not know the label opens no port too widely.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping

from proto.errors import InvalidError
from proto.services.choices import PUBLISH_ADDRESS
from proto.text import quoted

ADDRESSES_LABEL = "swarm.publish.addresses"
_ITEM = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?/(tcp|udp|sctp)=(\*|[0-9.]{7,15})")
_ITEMS_MAX = 100


def format_addresses(addresses: Mapping[tuple[str, int], str]) -> str:
    """Return the label for addresses by protocol and published port; "" means all."""
    runs: list[tuple[int, int, str]] = []
    for (protocol, port), address in sorted(addresses.items()):
        rest = f"/{protocol}={address or '*'}"
        is_next = bool(runs) and runs[-1][1:] == (port - 1, rest)
        runs.append((runs.pop()[0] if is_next else port, port, rest))
    return ",".join(f"{first}{f'-{last}' * (last > first)}{rest}" for first, last, rest in runs)


def _parse_item(text: str) -> tuple[str, range, str] | None:
    if (match := _ITEM.fullmatch(text.strip())) is None:
        return None
    address = PUBLISH_ADDRESS.of({PUBLISH_ADDRESS.label: match[4]})
    ports = range(int(match[1]), int(match[2] or match[1]) + 1)
    return (match[3], ports, address) if address or match[4] == "*" else None


def check_addresses(labels: Mapping[str, str]) -> None:
    """Raise `InvalidError` if the label is invalid."""
    items = labels[ADDRESSES_LABEL].split(",") if ADDRESSES_LABEL in labels else []
    if len(items) > _ITEMS_MAX or not all(map(_parse_item, items)):
        raise InvalidError(
            f"the service label {ADDRESSES_LABEL} is {quoted(labels[ADDRESSES_LABEL])}: list up to "
            f"{_ITEMS_MAX} published ports, such as 80/tcp=*,8000-8010/udp=192.0.2.1"
        )


def read_addresses(labels: Mapping[str, str]) -> Callable[[str, int], str]:
    """Return a function from the protocol and number of an ingress port to its address."""
    common = PUBLISH_ADDRESS.of(labels)
    texts = labels[ADDRESSES_LABEL].split(",")[:_ITEMS_MAX] if ADDRESSES_LABEL in labels else []
    items = list(filter(None, map(_parse_item, texts)))

    def find_address(protocol: str, port: int) -> str:
        own = (address for kind, ports, address in items if kind == protocol and port in ports)
        return next(own, common)

    return find_address

"""Chooses the host ports of a container. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Literal

import msgspec

from proto.objects import ALL_ADDRESSES, NodePort, are_addresses_apart

# The range for host ports without a number in the spec, which is the kernel's own dynamic range.
# Source: Linux Documentation/networking/ip-sysctl, ip_local_port_range.
DYNAMIC_PORT_MIN = 32768
DYNAMIC_PORT_MAX = 60999

_EVERYWHERE = ("",)


class WantedPort(msgspec.Struct, frozen=True, gc=False):
    """A port to publish.

    `numbers` are those of the node that may be taken, none meaning any; `address` is the node's
    only one for the port, "" for all.
    """

    target: int
    protocol: Literal["tcp", "udp", "sctp"]
    numbers: range = range(0)
    address: str = ""


class HostPorts:
    """The ports of a node that are in use, from which it allocates more."""

    def __init__(
        self,
        taken: Iterable[tuple[str, int, str]],
        *,
        dynamic: range,
        former: Iterable[NodePort] = (),
    ) -> None:
        """Start with the ports that are in use.

        Args:
            taken: the protocol, number and address of each; "" means all addresses.
            dynamic: the numbers for ports that name none, in the order in which they are tried.
            former: the ports of the container's last run, which it gets again if they are free.
        """
        self._dynamic = dynamic
        self._former = {
            (port.target_port, port.protocol, port.address): port.published_port for port in former
        }
        # Tuples, since a set for each port of a large range would take megabytes.
        self._addresses: dict[tuple[str, int], tuple[str, ...]] = {}
        for protocol, number, address in taken:
            key = (protocol, number)
            self._addresses[key] = (*self._addresses.get(key, ()), address)
        # How many numbers at the start of some candidates are known to be taken.
        self._skipped: dict[tuple[str, range, str], int] = {}

    def candidates(self, port: WantedPort) -> Iterator[int]:
        """Return the numbers that a port may get, the preferred one first."""
        before = self._former.get((port.target, port.protocol, port.address))
        if before is not None and (before in port.numbers or not port.numbers):
            return chain((before,), port.numbers or self._dynamic)
        return iter(port.numbers or self._dynamic)

    def allocate(self, port: WantedPort) -> int | None:
        """Take the first free number for a port; None if there is none."""
        if len(port.numbers) == 1:
            number = port.numbers.start
            return number if self._take(port, number) else None
        preferred = next(self.candidates(port), None)
        if preferred is not None and self._take(port, preferred):
            return preferred
        numbers = port.numbers or self._dynamic
        key = (port.protocol, port.numbers, port.address)
        for position in range(self._skipped.get(key, 0), len(numbers)):
            self._skipped[key] = position + 1
            if self._take(port, numbers[position]):
                return numbers[position]
        return None

    def _take(self, port: WantedPort, number: int) -> bool:
        key = (port.protocol, number)
        others = self._addresses.get(key, ())
        # Only a number that the user has asked for is shared, and only between addresses.
        if others and not (port.numbers and are_addresses_apart({port.address}, set(others))):
            return False
        self._addresses[key] = (*others, port.address) if others or port.address else _EVERYWHERE
        return True


def allocated_message(number: int, address: str = "") -> str:
    """Return the error message for a port that is in use. Scripts match on Docker's wording."""
    return (
        "driver failed programming external connectivity: Bind for "
        f"{address or ALL_ADDRESSES}:{number} failed: port is already allocated"
    )

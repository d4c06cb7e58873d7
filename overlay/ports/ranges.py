"""Joins consecutive published ports into ranges, which cost the kernel one rule. Pure.

Callers list ports one by one, as Docker's API does. A run of at least `RANGE_PORTS_MIN` ports with
the same backends becomes a `PortRange`. Shorter runs keep a chain for each port
(`overlay.gwbridge.rules`), which balances each port by itself and is found by one lookup.
"""

from __future__ import annotations

import ipaddress
import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from operator import attrgetter

import msgspec

from overlay.api import PortKey, PublishedPort
from overlay.gwbridge import rules
from proto.errors import InvalidError
from proto.networking.networks import RANGE_PORTS_MIN
from proto.objects import ALL_ADDRESSES6, are_addresses_apart


class PortRange(msgspec.Struct, frozen=True, kw_only=True, order=True):
    """Consecutive ports of the node that lead to the same backends; see `PublishedPort`.

    Attributes:
        target: the containers' port behind `first`.
        step: 1 if the containers' ports are consecutive too, 0 if all lead to `target`.
    """

    protocol: rules.Protocol
    first: int
    last: int
    target: int
    step: int = 1
    address: str = ""
    backends: tuple[str, ...] = ()
    backends6: tuple[str, ...] = ()

    @property
    def numbers(self) -> range:
        """The node's ports."""
        return range(self.first, self.last + 1)

    def port(self, number: int) -> PublishedPort:
        """Return one port of the range."""
        return PublishedPort(
            published_port=number,
            protocol=self.protocol,
            target_port=self.target + (number - self.first) * self.step,
            backends=self.backends,
            backends6=self.backends6,
            address=self.address,
        )


class Ports(msgspec.Struct, frozen=True):
    """All published ports of a bridge."""

    singles: dict[PortKey, PublishedPort] = {}
    ranges: tuple[PortRange, ...] = ()

    def spans(self) -> list[PortRange]:
        """Return the ranges, and each single port as a range of one."""
        places = (place for port in self.singles.values() for place in port.places)
        return [*self.ranges, *(_range_of([place]) for place in places)]

    def all_keys(self) -> set[PortKey]:
        """Return the protocol and number of every port."""
        return {*self.singles, *keys_of(self.ranges)}

    def numbers(self) -> dict[str, list[range]]:
        """Return the numbers of all ports by protocol, in the fewest ranges."""
        found = {protocol: [*runs] for protocol, runs in numbers_of(self.singles).items()}
        for span in self.ranges:
            found.setdefault(span.protocol, []).append(span.numbers)
        return {protocol: merged(spans) for protocol, spans in found.items()}

    def relayed(self) -> tuple[list[range], list[PortRange]]:
        """Return the TCP ports that answer at ::1: those by way of 127.0.0.1, and the rest."""
        ordinary = [
            number
            for (protocol, number), port in self.singles.items()
            if protocol == "tcp" and not port.address
        ]
        limited = Ports({key: port for key, port in self.singles.items() if port.address})
        through, direct = runs_of(ordinary), []
        for span in (*self.ranges, *limited.spans()):
            if span.protocol != "tcp" or span.address not in {"", ALL_ADDRESSES6, "::1"}:
                continue
            if span.address or span.backends6:
                direct.append(span)
            else:
                through.append(span.numbers)
        return through, direct


def numbers_of(keys: Iterable[PortKey]) -> dict[str, list[range]]:
    """Return the numbers of ports by protocol, in the fewest ranges."""
    found: dict[str, list[int]] = {}
    for protocol, number in keys:
        found.setdefault(protocol, []).append(number)
    return {protocol: runs_of(numbers) for protocol, numbers in found.items()}


def keys_of(ranges: Iterable[PortRange]) -> Iterator[PortKey]:
    """Return the protocol and number of every port of some ranges."""
    return ((span.protocol, number) for span in ranges for number in span.numbers)


def grouped(ports: Iterable[PublishedPort]) -> Ports:
    """Check ports, and sort them into single ones and ranges.

    A port with IPv6 backends of its own is always a range, since only their rules record these.

    Raises:
        InvalidError: see `rules.check_ports`.
    """
    groups: dict[tuple[object, ...], list[PublishedPort]] = {}
    singles: list[PublishedPort] = []
    for port in ports:
        if port.elsewhere or not (port.backends or port.backends6):
            singles.append(port)
        else:
            key = (port.protocol, port.address, port.backends, port.backends6)
            groups.setdefault(key, []).append(port)
    ranges: list[PortRange] = []
    for group in groups.values():
        for run in _runs(sorted(group, key=attrgetter("published_port"))):
            if len(run) < RANGE_PORTS_MIN and not run[0].backends6:
                singles += run
                continue
            rules.check_ports((run[0],))
            rules.check_ports((run[-1],))
            _check_ipv6(run[0])
            ranges.append(_range_of(run))
    found = Ports(rules.check_ports(singles), tuple(sorted(ranges)))
    if ranges:
        _refuse_overlaps(found.spans())
    return found


def runs_of(numbers: Iterable[int]) -> list[range]:
    """Join numbers into the fewest ranges, in order."""
    ordered = sorted(numbers)
    gaps = [i for i in range(1, len(ordered)) if ordered[i] > ordered[i - 1] + 1]
    bounds = itertools.pairwise((0, *gaps, len(ordered)) if ordered else ())
    return [range(ordered[start], ordered[stop - 1] + 1) for start, stop in bounds]


def merged(spans: Iterable[range]) -> list[range]:
    """Join ranges that touch or overlap, in order."""
    found: list[range] = []
    for span in sorted(spans, key=attrgetter("start")):
        if found and span.start <= found[-1].stop:
            found[-1] = range(found[-1].start, max(found[-1].stop, span.stop))
        else:
            found.append(span)
    return found


def written(span: range) -> str:
    """Write a range of ports as nftables and users do."""
    return f"{span[0]}-{span[-1]}" if len(span) > 1 else str(span[0])


def widened(wanted: Ports, current: Ports) -> Mapping[PortKey, PublishedPort | PortRange]:
    """Return the ports that answer at an address of the node where they did not before."""
    found: dict[PortKey, PublishedPort | PortRange] = {
        key: port
        for key, port in wanted.singles.items()
        if rules.is_wider(port, current.singles.get(key))
    }
    known = {(span.protocol, span.numbers, span.address) for span in current.ranges}
    for span in wanted.ranges:
        if (span.protocol, span.numbers, span.address) not in known:
            found |= dict.fromkeys(keys_of((span,)), span)
    return found


def _runs(ports: Sequence[PublishedPort]) -> Iterator[Sequence[PublishedPort]]:
    start, step = 0, 0
    for position in range(1, len(ports)):
        before, port = ports[position - 1], ports[position]
        difference = port.target_port - before.target_port
        if position == start + 1 and difference in {0, 1}:
            step = difference
        if port.published_port != before.published_port + 1 or difference != step:
            yield ports[start:position]
            start = position
    yield ports[start:]


def _range_of(run: Sequence[PublishedPort]) -> PortRange:
    first, last = run[0], run[-1]
    return PortRange(
        protocol=first.protocol,
        first=first.published_port,
        last=last.published_port,
        target=first.target_port,
        step=int(first.target_port != last.target_port),
        address=first.address,
        backends=first.backends,
        backends6=first.backends6,
    )


def _check_ipv6(port: PublishedPort) -> None:
    for backend in port.backends6:
        try:
            is_valid = ipaddress.IPv6Address(backend).scope_id is None
        except ValueError:
            is_valid = False
        if not is_valid:
            raise InvalidError(
                f"port {port.published_port}/{port.protocol}: backend {backend!r} is not an IPv6 "
                "address"
            )


def _refuse_overlaps(spans: Iterable[PortRange]) -> None:
    earlier: list[PortRange] = []
    for span in sorted(spans):
        earlier = [
            other
            for other in earlier
            if other.protocol == span.protocol and other.last >= span.first
        ]
        if not are_addresses_apart({span.address}, {other.address for other in earlier}):
            raise InvalidError(f"port {span.first}/{span.protocol} is published twice on this node")
        earlier.append(span)

"""Tries connections and pings from inside a container's network namespace.

Everything here blocks and is called in a thread that ends afterwards, since the thread stays in the
namespace.
"""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import select
import socket
from collections.abc import Iterable, Mapping
from pathlib import Path

from overlay.connectivity.packets import PING_HEADERS_BYTES
from overlay.connectivity.probing import Pinger, opened_pinger, ready_until
from proto.clock import SystemClock
from proto.networking.examination import Connection

CONNECTING_SECONDS = 2.5
"""How long an answer may take: the kernel asks again after 1 s."""

PING_AT_SECONDS = (0.0, 0.3, 0.8)
PINGING_SECONDS = 1.3

# linux/in.h, linux/in6.h: the largest packet on the way to a socket's peer.
_IP_MTU = {4: (socket.IPPROTO_IP, 14), 6: (socket.IPPROTO_IPV6, 24)}
_FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}
_ANY_PORT = 9


def connect_all(addresses: Iterable[str], port: int) -> dict[str, Connection]:
    """Open a TCP connection with each address at the same time, and close it again.

    Raises:
        OSError: the kernel has no more sockets.
    """
    found: dict[str, Connection] = {}
    with contextlib.ExitStack() as stack:
        waiting: dict[int, tuple[str, socket.socket]] = {}
        poll = select.poll()
        for address in addresses:
            family = _FAMILIES[ipaddress.ip_address(address).version]
            one = stack.enter_context(socket.socket(family, socket.SOCK_STREAM))
            one.setblocking(False)
            number = one.connect_ex((address, port))
            if number == errno.EINPROGRESS:
                waiting[one.fileno()] = address, one
                poll.register(one, select.POLLOUT)
            else:
                found[address] = _result(number)
        clock = SystemClock()
        ready = ready_until(poll, clock.monotonic() + CONNECTING_SECONDS, clock)
        while waiting and (descriptor := next(ready, None)) is not None:
            address, one = waiting.pop(descriptor)
            poll.unregister(one)
            found[address] = _result(one.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))
        found |= {address: "silent" for address, _ in waiting.values()}
    return found


def _result(number: int) -> Connection:
    """Translate the error of a connection; those without an answer have many."""
    if number == 0:
        return "accepted"
    return "refused" if number in {errno.ECONNREFUSED, errno.ECONNRESET} else "silent"


def ping_all(
    namespace: Path, addresses: Iterable[str], text: str, mtu: int
) -> tuple[set[str], set[str]]:
    """Ping each address with small packets, and with the largest ones.

    Args:
        namespace: the container's.
        addresses: of other containers.
        text: makes the answers known; nobody else uses it.
        mtu: the largest packet on the way, in bytes.

    Returns:
        Who answers small packets, and who answers large ones.

    Raises:
        OSError: the kernel refused the sockets.
    """
    hosts = {address: address for address in addresses}
    if not hosts:
        return set(), set()
    version = max(ipaddress.ip_address(address).version for address in hosts)
    small = text.encode()
    full = small.ljust(mtu - PING_HEADERS_BYTES[version], b".")
    with (
        opened_pinger(namespace, hosts, small) as asking,
        opened_pinger(namespace, hosts, full) as asking_much,
    ):
        return _answers(hosts, (asking, asking_much))


def _answers(
    hosts: Mapping[str, str], pingers: tuple[Pinger[str], Pinger[str]]
) -> tuple[set[str], set[str]]:
    answered: tuple[set[str], set[str]] = (set(), set())
    poll = select.poll()
    numbers = {one: number for number in (0, 1) for one in pingers[number].descriptors()}
    for descriptor in numbers:
        poll.register(descriptor, select.POLLIN)
    clock = SystemClock()
    begun = clock.monotonic()
    for until in (*PING_AT_SECONDS[1:], PINGING_SECONDS):
        for pinger in pingers:
            pinger.send()
        for descriptor in ready_until(poll, begun + until, clock):
            number = numbers[descriptor]
            answered[number].update(pingers[number].receive(descriptor))
            if all(one >= hosts.keys() for one in answered):
                return answered
    return answered


def mtu_to(address: str) -> int:
    """Return the largest packet that the thread's namespace sends to an address, in bytes.

    Raises:
        OSError: no route leads there.
    """
    version = ipaddress.ip_address(address).version
    with socket.socket(_FAMILIES[version], socket.SOCK_DGRAM) as one:
        one.connect((address, _ANY_PORT))
        return one.getsockopt(*_IP_MTU[version])

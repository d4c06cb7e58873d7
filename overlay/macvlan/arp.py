"""Asks the machines behind a link whether one of them has an IPv4 address.

A container on a network outside that took the address of a node would cut that node from the
cluster. Links on top of the same parent do not hear the question, so no container of this node
answers it. Other nodes' containers do.

Nodes that choose the same address at the same moment would both hear nothing. So a `Claim` answers
for its addresses until the container does, and of two that are still asking, the one with the lower
MAC address wins.

Source: RFC 5227 sec. 2.1.1 (ARP probes); Linux answers them for its own addresses only.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import socket
import struct
from collections.abc import Iterable

import structlog

from disk import jobthread
from proto.clock import SystemClock
from proto.errors import reason_of

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

PROBES = 2
PROBE_SECONDS = 0.1
"""How long each probe waits for an answer, which takes less than a millisecond in most networks."""

_ARP = 0x0806
_BROADCAST = b"\xff" * 6
_HEADER = struct.pack("!HHBBH", 1, 0x0800, 6, 4, 1)
_ANSWER_BYTES_MIN = 42
_SENDER = slice(28, 32)
_SENDER_MAC, _TARGET = slice(22, 28), slice(38, 42)
_REPLY_HEADER = struct.pack("!HHBBH", 1, 0x0800, 6, 4, 2)
_CLOCK = SystemClock()


class Claim:
    """IPv4 addresses that this node wants for a container behind a link; for one event loop."""

    def __init__(self, link: str, addresses: Iterable[str]) -> None:
        """Take the arguments of `answered`, and send nothing yet."""
        self._link = link
        self._wanted = {ipaddress.IPv4Address(a).packed: a for a in addresses if ":" not in a}
        self._wire: socket.socket | None = None
        self._lost: set[bytes] = set()
        self._has_lost = asyncio.Event()
        self._is_probing = True

    async def probe(self) -> frozenset[str]:
        """Return the addresses that another machine has or claims; defend all if there is none."""
        if not self._wanted or not self._link:
            return frozenset()
        try:
            wire = self._wire = socket.socket(
                socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK
            )
            wire.bind((self._link, _ARP))
            asyncio.get_running_loop().add_reader(wire, self._receive, wire)
            for _ in range(PROBES):
                for address in sorted(self._wanted):
                    wire.send(_probe(wire.getsockname()[4], address))
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(self._has_lost.wait(), PROBE_SECONDS)
                    break
        except OSError as error:
            # The link is down or gone, so nobody can answer.
            log.info("address_not_probed", link=self._link, reason=reason_of(error))
            self.release()
        self._is_probing = False
        if self._lost:
            self.release()
        return frozenset(self._wanted[address] for address in self._lost)

    def release(self) -> None:
        """Stop answering, because the container does so itself, or is gone."""
        wire, self._wire = self._wire, None
        if wire is not None:
            asyncio.get_running_loop().remove_reader(wire)
            jobthread.afterwards(wire.close)  # The kernel takes some 10 ms for that.

    def _receive(self, wire: socket.socket) -> None:
        try:
            frame, own = wire.recv(128), wire.getsockname()[4]
            sender, target, other = frame[_SENDER], frame[_TARGET], frame[_SENDER_MAC]
            is_rival = sender == bytes(4) and target in self._wanted and other != own
            if self._is_probing and (sender in self._wanted or (is_rival and other < own)):
                self._lost.add(target if is_rival else sender)
                self._has_lost.set()
            elif is_rival:
                reply = _REPLY_HEADER + own + target + other + bytes(4)
                wire.send(other + own + struct.pack("!H", _ARP) + reply)
        except OSError as error:
            log.debug("arp_frame_not_handled", link=self._link, reason=reason_of(error))


def _probe(own: bytes, address: bytes) -> bytes:
    question = _HEADER + own + bytes(4) + bytes(6) + address
    return _BROADCAST + own + struct.pack("!H", _ARP) + question


def answered(link: str, addresses: Iterable[str]) -> frozenset[str]:
    """Return which of these addresses another machine behind a link has. This blocks.

    Args:
        link: the name of a link in the namespace of the calling thread. If it is down, or gone,
            nobody can answer.
        addresses: IP addresses, of which those of IPv6 are left to the kernel.
    """
    wanted = {ipaddress.IPv4Address(one).packed: one for one in addresses if ":" not in one}
    if not wanted:
        return frozenset()
    try:
        with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ARP)) as wire:
            wire.bind((link, _ARP))
            return frozenset(wanted[one] for one in _heard(wire, frozenset(wanted)))
    except OSError:
        return frozenset()


def _heard(wire: socket.socket, wanted: frozenset[bytes]) -> frozenset[bytes]:
    own: bytes = wire.getsockname()[4]
    heard: set[bytes] = set()
    for _ in range(PROBES):
        for one in sorted(wanted - heard):
            wire.send(_probe(own, one))
        until = _CLOCK.monotonic() + PROBE_SECONDS
        while heard != wanted and (left := until - _CLOCK.monotonic()) > 0:
            wire.settimeout(left)
            try:
                frame = wire.recv(128)
            except TimeoutError:
                break
            if len(frame) >= _ANSWER_BYTES_MIN and frame[_SENDER] in wanted:
                heard.add(frame[_SENDER])
    return frozenset(heard)

"""The packets by which nodes test a network's tunnels to one another. Pure.

A probe is a UDP datagram in an Ethernet frame to a link address that no container has, so that all
containers ignore it. The sender's VXLAN device has an entry for that address while the test lasts.
The payload is readable text, for who sees it in a capture.

Packet sockets put a header of virtio before each frame. By it a sender leaves a checksum to the
network card, as containers do, and a receiver learns whether the kernel vouches for a checksum.
Source: linux/virtio_net.h; RFC 791, RFC 768, RFC 1071; RFC 7600 for the address.
"""

from __future__ import annotations

import hashlib
import ipaddress
import struct
from collections.abc import Iterable
from enum import Enum

import msgspec

from proto.ids import NodeID
from proto.networking.examination import Reception

PROBE_MAC = b"\x02\x44"
"""How the link addresses of probes begin."""

VIRTIO_BYTES = 10
SMALL_BYTES = 200
"""The size of a small probe: it holds the text, and passes wherever IP does."""

_MAC_BYTES = 6
_VIRTIO = struct.Struct("=BBHHHH")
_NEEDS_CHECKSUM, _HAS_VALID_DATA = 1, 2
_ETHERNET = struct.Struct("!6s6sH")
_IPV4 = 0x0800
_IP = struct.Struct("!BBHHHBBH4s4s")
_UDP = struct.Struct("!HHHH")
_UDP_CHECKSUM_AT = 6
_DONT_FRAGMENT, _UDP_PROTOCOL, _DISCARD_PORT = 0x4000, 17, 9
_NOBODY = ipaddress.IPv4Address("192.0.0.8").packed
_TEXT = "swarm probe"
_HEADERS_BYTES = _IP.size + _UDP.size


class ProbeKind(Enum):
    """What a probe tests."""

    SMALL = "small"
    FULL = "full"
    OFFLOADED = "offloaded"
    SIZED = "sized"


class TunnelProbe(msgspec.Struct, frozen=True):
    """A probe; `examination` is the ID of the test that it belongs to."""

    examination: str
    sender: NodeID
    receiver: NodeID
    kind: ProbeKind


class ReceivedProbe(msgspec.Struct, frozen=True):
    """A probe that has arrived; `size` is that of the IP packet in bytes."""

    probe: TunnelProbe
    size: int
    is_right: bool


def probe_macs(examination_id: str, receivers: Iterable[NodeID]) -> dict[NodeID, bytes]:
    """Choose a link address for the probes to each receiver; another test has other addresses."""
    first = int.from_bytes(hashlib.blake2b(examination_id.encode(), digest_size=4).digest(), "big")
    return {
        node_id: PROBE_MAC + ((first + number) & 0xFFFFFFFF).to_bytes(4, "big")
        for number, node_id in enumerate(sorted(receivers))
    }


def kinds_to_send(mtu: int, sizes: Iterable[int]) -> list[tuple[ProbeKind, int]]:
    """Return which probes each other node gets, with their sizes in bytes.

    Args:
        mtu: the largest packet of the network.
        sizes: those that the leader wants. It concludes them from what all nodes report, and one
            of these may lie. So those that cannot be sent are left out.
    """
    return [
        (ProbeKind.SMALL, SMALL_BYTES),
        (ProbeKind.OFFLOADED, SMALL_BYTES),
        (ProbeKind.FULL, mtu),
        *((ProbeKind.SIZED, size) for size in sizes if SMALL_BYTES <= size <= mtu),
    ]


def write_probe(probe: TunnelProbe, size: int, destination: bytes) -> bytes:
    """Write a probe as a packet socket takes it.

    Args:
        probe: the probe.
        size: of the IP packet in bytes.
        destination: the link address.
    """
    text = f"{_TEXT} {probe.examination} {probe.sender} {probe.receiver} {probe.kind.value} "
    payload = text.encode().ljust(size - _HEADERS_BYTES, b".")
    assert len(payload) + _HEADERS_BYTES == size, "the text fits"
    length = _UDP.size + len(payload)
    pseudo_header = _NOBODY * 2 + struct.pack("!BBH", 0, _UDP_PROTOCOL, length)
    udp = _UDP.pack(_DISCARD_PORT, _DISCARD_PORT, length, 0)
    if probe.kind is ProbeKind.OFFLOADED:
        start = _ETHERNET.size + _IP.size
        virtio = _VIRTIO.pack(_NEEDS_CHECKSUM, 0, 0, 0, start, _UDP_CHECKSUM_AT)
        checksum = _sum(pseudo_header)
    else:
        virtio = bytes(VIRTIO_BYTES)
        checksum = (0xFFFF ^ _sum(pseudo_header + udp + payload)) or 0xFFFF
    fields = (0x45, 0, size, 0, _DONT_FRAGMENT, 1, _UDP_PROTOCOL)
    ip = _IP.pack(*fields, 0, _NOBODY, _NOBODY)
    ip = _IP.pack(*fields, 0xFFFF ^ _sum(ip), _NOBODY, _NOBODY)
    ethernet = _ETHERNET.pack(destination, PROBE_MAC + b"\xff" * 4, _IPV4)
    udp = _UDP.pack(_DISCARD_PORT, _DISCARD_PORT, length, checksum)
    return virtio + ethernet + ip + udp + payload


def read_probe(data: bytes) -> ReceivedProbe | None:
    """Read what a packet socket gives; None for anything that is no probe."""
    start = VIRTIO_BYTES + _ETHERNET.size
    if len(data) < start + _HEADERS_BYTES or data[VIRTIO_BYTES:][:2] != PROBE_MAC:
        return None
    size = _IP.unpack_from(data, start)[2]
    packet = data[start : start + size]
    udp = packet[_IP.size :]
    words = udp[_UDP.size :].split(b" ", 6)
    if len(packet) != size or b" ".join(words[:2]) != _TEXT.encode() or len(words) != 7:  # noqa: PLR2004
        return None
    try:
        examination, sender, receiver, kind = (word.decode() for word in words[2:6])
        probe = TunnelProbe(examination, NodeID(sender), NodeID(receiver), ProbeKind(kind))
    except ValueError:
        return None
    is_vouched = bool(data[0] & (_NEEDS_CHECKSUM | _HAS_VALID_DATA))
    pseudo_header = packet[12:20] + struct.pack("!BBH", 0, _UDP_PROTOCOL, len(udp))
    return ReceivedProbe(probe, size, is_vouched or _sum(pseudo_header + udp) == 0xFFFF)  # noqa: PLR2004 -- all bits


def _sum(data: bytes) -> int:
    """Return the Internet checksum of some bytes, before its bits are inverted."""
    data += bytes(len(data) % 2)
    total: int = sum(struct.unpack(f"!{len(data) // 2}H", data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return total


def receptions(
    senders: Iterable[NodeID], received: Iterable[ReceivedProbe], answered: frozenset[NodeID]
) -> tuple[Reception, ...]:
    """Return what has arrived from each of the expected senders.

    Args:
        senders: the nodes that take part in the test.
        received: the probes.
        answered: the nodes that have answered a ping.
    """
    kinds: dict[NodeID, set[ProbeKind]] = {}
    sizes: dict[NodeID, int] = {}
    for one in received:
        sender = one.probe.sender
        if one.is_right:
            kinds.setdefault(sender, set()).add(one.probe.kind)
        sizes[sender] = max(one.size, sizes.get(sender, 0))
    return tuple(
        Reception(
            node_id=sender,
            has_small=ProbeKind.SMALL in kinds.get(sender, ()),
            has_full=ProbeKind.FULL in kinds.get(sender, ()),
            has_checksum=ProbeKind.OFFLOADED in kinds.get(sender, ()),
            has_answered=sender in answered,
            size_max=sizes.get(sender, 0),
        )
        for sender in sorted(senders)
    )


# --- probes of the data path itself ---

PATH_VNI = 4092
"""The VNI of these probes, which no device has."""

_VXLAN = struct.pack("!II", 0x08 << 24, PATH_VNI << 8)  # RFC 7348
_SOURCE_PORT = 49152
_PATH_TEXT = b"swarm path "


def write_path_probe(examination_id: str, sender: NodeID, port: int, *, has_heard: bool) -> bytes:
    """Write a UDP datagram without a checksum; `has_heard` confirms a probe of the receiver."""
    payload = _VXLAN + _PATH_TEXT + f"{examination_id} {sender} {has_heard:d}".encode()
    return _UDP.pack(_SOURCE_PORT, port, _UDP.size + len(payload), 0) + payload


def read_path_probe(data: bytes, examination_id: str) -> tuple[NodeID, bool]:
    """Return a probe's sender and `has_heard`; the sender is "" for any other packet."""
    text = data.partition(_PATH_TEXT + f"{examination_id} ".encode())[2].decode(errors="replace")
    sender, _, has_heard = text.partition(" ")
    return NodeID(sender), has_heard == "1"


# --- pings ---

_ICMP = struct.Struct("!BBHHH")
PING_HEADERS_BYTES = {4: 20 + _ICMP.size, 6: 40 + _ICMP.size}
"""The bytes of a ping before its text, by the IP version."""

_ECHO_REQUEST = {4: 8, 6: 128}
_ECHO_REPLY = {4: 0, 6: 129}


def write_ping(version: int, number: int, text: bytes) -> bytes:
    """Write an echo request of ICMP; for IPv6 the kernel fills in the checksum."""
    head = _ICMP.pack(_ECHO_REQUEST[version], 0, 0, 0, number)
    checksum = 0xFFFF ^ _sum(head + text) if version == 4 else 0  # noqa: PLR2004
    return _ICMP.pack(_ECHO_REQUEST[version], 0, checksum, 0, number) + text


def is_pong(version: int, data: bytes, text: bytes) -> bool:
    """Tell whether a message of a raw socket is the answer to a ping with this text."""
    # Raw sockets of IPv4 give the IP header as well.
    start = (data[0] & 0xF) * 4 if version == 4 and data else 0  # noqa: PLR2004
    message = data[start:]
    return message[:1] == bytes([_ECHO_REPLY[version]]) and message[_ICMP.size :] == text

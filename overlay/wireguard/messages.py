"""Reads and changes a WireGuard device, as messages for the kernel or for wireguard-go. Pure.

Sources: linux/wireguard.h and linux/genetlink.h; wireguard.com, "Cross-platform Interface".
"""

from __future__ import annotations

import base64
import ipaddress
import itertools
import socket
import struct
from collections.abc import Iterable

from overlay.kernel.rtnetlink import NLM_F_DUMP, Message, attribute, attributes, family_of, nested
from overlay.wireguard.tunnel_config import DeviceChange, DeviceState, TunnelPeer
from proto.parsing.address import join_port, split_port

NETLINK_GENERIC = 16
_HEADER = struct.Struct("=BBxx")
_CONTROLLER, _GET_FAMILY, _FAMILY_ID, _FAMILY_NAME = 16, 3, 1, 2
_GET, _SET, _VERSION = 0, 1, 1
_NAME, _PRIVATE_KEY, _PORT, _PEERS = 2, 3, 6, 8
_KEY, _FLAGS, _ENDPOINT, _KEEPALIVE, _HANDSHAKE, _NETWORKS = 1, 3, 4, 5, 6, 9
_FAMILY, _ADDRESS, _LENGTH = 1, 2, 3
_REMOVE, _REPLACE_NETWORKS = 1, 2
_U16 = struct.Struct("=H")
# An attribute, such as the list of peers, has at most 64 KiB.
_PEERS_PER_MESSAGE = 128


def ask_family() -> Message:
    """Ask for the type that the kernel has given WireGuard's messages."""
    body = _HEADER.pack(_GET_FAMILY, _VERSION) + attribute(_FAMILY_NAME, b"wireguard\0")
    return Message(_CONTROLLER, 0, body)


def parse_family(body: bytes) -> int:
    """Read the answer to `ask_family`."""
    return int(_U16.unpack(dict(attributes(body[_HEADER.size :]))[_FAMILY_ID])[0])


def ask_kernel(family: int, name: str) -> Message:
    """Ask for a device and its peers."""
    return Message(family, NLM_F_DUMP, _begin(_GET, name))


def parse_kernel(bodies: Iterable[bytes]) -> DeviceState:
    """Read the answers to `ask_kernel`, in which a peer may go on in the next one."""
    state = DeviceState()
    for body in bodies:
        device = dict(attributes(body[_HEADER.size :]))
        if _PRIVATE_KEY in device:
            state.private_key = _encode_key(device[_PRIVATE_KEY])
        if _PORT in device:
            (state.port,) = _U16.unpack(device[_PORT])
        for _, packed in attributes(device.get(_PEERS, b"")):
            found = dict(attributes(packed))
            key = _encode_key(found[_KEY])
            peer = state.peers.get(key, TunnelPeer(key, "", ()))
            networks = [dict(attributes(data)) for _, data in attributes(found.get(_NETWORKS, b""))]
            texts = (f"{ipaddress.ip_address(n[_ADDRESS])}/{n[_LENGTH][0]}" for n in networks)
            state.peers[key] = TunnelPeer(
                key,
                _parse_endpoint(found[_ENDPOINT]) if _ENDPOINT in found else peer.endpoint,
                (*peer.networks, *texts),
                _U16.unpack(found[_KEEPALIVE])[0]
                if _KEEPALIVE in found
                else peer.keepalive_seconds,
            )
            if _HANDSHAKE in found:
                (state.handshakes[key],) = struct.unpack_from("=q", found[_HANDSHAKE])
    return state


def write_kernel(family: int, name: str, change: DeviceChange) -> list[Message]:
    """Write the messages that change a device."""
    parts = []
    if change.private_key:
        key = attribute(_PRIVATE_KEY, base64.b64decode(change.private_key))
        parts.append(key + attribute(_PORT, _U16.pack(change.port)))
    peers = [_pack_peer(TunnelPeer(key, "", ()), _REMOVE) for key in change.removed]
    peers += [_pack_peer(peer, _REPLACE_NETWORKS if peer.networks else 0) for peer in change.peers]
    batches = itertools.batched(peers, _PEERS_PER_MESSAGE, strict=False)
    parts += [nested(_PEERS, *batch) for batch in batches]
    return [Message(family, 0, _begin(_SET, name) + part) for part in parts]


def parse_program(text: str) -> DeviceState:
    """Read wireguard-go's answer to `get=1`."""
    head, *sections = f"\n{text}".split("\npublic_key=")
    device = dict(line.partition("=")[::2] for line in head.split())
    private_key = _encode_key(bytes.fromhex(device.get("private_key", "")))
    state = DeviceState(private_key, int(device.get("listen_port", 0)))
    for section in sections:
        digits, *lines = section.split()
        pairs = [line.partition("=")[::2] for line in lines]
        key, found = _encode_key(bytes.fromhex(digits)), dict(pairs)
        networks = tuple(value for name, value in pairs if name == "allowed_ip")
        seconds = int(found["persistent_keepalive_interval"])
        state.peers[key] = TunnelPeer(key, found.get("endpoint", ""), networks, seconds)
        state.handshakes[key] = int(found["last_handshake_time_sec"])
    return state


def write_program(change: DeviceChange) -> str:
    """Write the request that changes a device of wireguard-go."""
    lines = ["set=1"]
    if change.private_key:
        digits = base64.b64decode(change.private_key).hex()
        lines += [f"private_key={digits}", f"listen_port={change.port}"]
    for key in change.removed:
        lines += [f"public_key={base64.b64decode(key).hex()}", "remove=true"]
    for peer in change.peers:
        lines.append(f"public_key={base64.b64decode(peer.key).hex()}")
        if peer.endpoint:
            lines.append(f"endpoint={peer.endpoint}")
        if peer.networks:
            lines += ["replace_allowed_ips=true", *(f"allowed_ip={n}" for n in peer.networks)]
        lines.append(f"persistent_keepalive_interval={peer.keepalive_seconds}")
    return "\n".join(lines) + "\n\n"


def _begin(command: int, name: str) -> bytes:
    return _HEADER.pack(command, _VERSION) + attribute(_NAME, name.encode() + b"\0")


def _encode_key(key: bytes) -> str:
    return base64.b64encode(key).decode()


def _pack_peer(peer: TunnelPeer, flags: int) -> bytes:
    networks = [
        nested(
            0,
            attribute(_FAMILY, _U16.pack(family_of(network.network_address))),
            attribute(_ADDRESS, network.network_address.packed),
            attribute(_LENGTH, bytes([network.prefixlen])),
        )
        for network in map(ipaddress.ip_network, peer.networks)
    ]
    return nested(
        0,
        attribute(_KEY, base64.b64decode(peer.key)),
        attribute(_FLAGS, struct.pack("=I", flags)),
        attribute(_ENDPOINT, _pack_endpoint(peer.endpoint)) if peer.endpoint else b"",
        attribute(_KEEPALIVE, _U16.pack(peer.keepalive_seconds)),
        nested(_NETWORKS, *networks) if networks else b"",
    )


def _pack_endpoint(endpoint: str) -> bytes:
    """Return a `sockaddr_in` or `sockaddr_in6`."""
    host, port = split_port(endpoint, "endpoint")
    address = ipaddress.ip_address(host)
    family = family_of(address)
    layout = ">H4s8x" if family == socket.AF_INET else ">H4x16s4x"
    return _U16.pack(family) + struct.pack(layout, port, address.packed)


def _parse_endpoint(data: bytes) -> str:
    layout = ">H4s8x" if _U16.unpack_from(data)[0] == socket.AF_INET else ">H4x16s4x"
    port, packed = struct.unpack_from(layout, data, _U16.size)
    return join_port(str(ipaddress.ip_address(packed)), port)

"""Netlink messages that find and delete connection tracking entries.

Pure. A tracked UDP flow keeps being translated to the address it first got as long as its client
keeps sending, whatever the rules say now; these entries are deleted when an address is freed and
when a UDP port begins to be published. Numbers are those of linux/netfilter/nfnetlink_conntrack.h
and, for the filter flags, of net/netfilter/nf_internals.h.
"""

from __future__ import annotations

import ipaddress
import socket
import struct

import msgspec

from overlay.kernel.rtnetlink import (
    NLM_F_DUMP,
    IPAddress,
    Message,
    attribute,
    attributes,
    nested,
)

# The socket's protocol; the module `socket` does not have the name everywhere.
NETLINK_NETFILTER = 12

_SUBSYSTEM = 1 << 8
_GET, _DELETE = _SUBSYSTEM | 1, _SUBSYSTEM | 2
_TUPLE_ORIG, _TUPLE_REPLY, _ID, _ZONE, _FILTER = 1, 2, 12, 18, 25
_TUPLE_IP, _TUPLE_PROTO = 1, 2
_IP_V4_SRC, _IP_V4_DST, _IP_V6_SRC, _IP_V6_DST = 1, 2, 3, 4
_PROTO_NUM, _PROTO_DST_PORT = 1, 3
_FILTER_ORIG_FLAGS, _FILTER_REPLY_FLAGS = 1, 2
_FILTER_PROTO_NUM = 1 << 3
_STATUS, _STATUS_MASK, _STATUS_DNAT, _STATUS_ANSWERED = 3, 26, 1 << 5, 1 << 1
_IPPROTO_TCP = 6
_PROTOINFO, _PROTOINFO_TCP, _PROTOINFO_TCP_STATE = 4, 1, 1
# ESTABLISHED, FIN_WAIT, CLOSE_WAIT and LAST_ACK. Source: linux/netfilter/nf_conntrack_tcp.h.
_TCP_OPEN_STATES = range(3, 7)
_NFGENMSG = struct.pack("=BBH", socket.AF_INET, 0, 0)
_ANY_FAMILY = struct.pack("=BBH", socket.AF_UNSPEC, 0, 0)


class TrackedConnection(msgspec.Struct, frozen=True, kw_only=True):
    """A tracked connection: its backend, the requested port, and what identifies it.

    `is_answered`: whether the backend has ever sent anything.
    `tcp_state`: the kernel's number for it; None if the listing has none.
    """

    protocol: int
    asked_address: IPAddress
    asked_port: int
    answer_address: IPAddress
    is_answered: bool
    key: bytes
    tcp_state: int | None = None

    @property
    def is_open_tcp(self) -> bool:
        """Whether it is a TCP connection that was established, and may still deliver data."""
        return (
            self.protocol == _IPPROTO_TCP
            and self.is_answered
            and (self.tcp_state is None or self.tcp_state in _TCP_OPEN_STATES)
        )


def list_translated() -> Message:
    """Ask for the connections of either IP version whose destination was translated.

    Kernels before 5.18 ignore the filter and list everything: look at the entries again.
    """
    status = struct.pack(">I", _STATUS_DNAT)
    body = _ANY_FAMILY + attribute(_STATUS, status) + attribute(_STATUS_MASK, status)
    return Message(_GET, NLM_F_DUMP, body)


def list_protocol(protocol: int, family: int = socket.AF_INET) -> Message:
    """Ask for the connections of one IP protocol; the same holds before 5.8."""
    body = (
        struct.pack("=BBH", family, 0, 0)
        + nested(_TUPLE_ORIG, nested(_TUPLE_PROTO, attribute(_PROTO_NUM, bytes([protocol]))))
        + nested(
            _FILTER,
            attribute(_FILTER_ORIG_FLAGS, struct.pack("=I", _FILTER_PROTO_NUM)),
            attribute(_FILTER_REPLY_FLAGS, struct.pack("=I", 0)),
        )
    )
    return Message(_GET, NLM_F_DUMP, body)


def delete(entry: TrackedConnection) -> Message:
    """Delete the entry of a connection, whose next packet then begins a new one."""
    return Message(_DELETE, 0, entry.key)


def parse(body: bytes) -> TrackedConnection | None:
    """Read one listed connection; None if it lacks a field (ICMP has no ports)."""
    found = dict(attributes(body[len(_NFGENMSG) :]))
    original = dict(attributes(found.get(_TUPLE_ORIG, b"")))
    reply = dict(attributes(found.get(_TUPLE_REPLY, b"")))
    asked = dict(attributes(original.get(_TUPLE_PROTO, b"")))
    source = _address(dict(attributes(reply.get(_TUPLE_IP, b""))), _IP_V4_SRC, _IP_V6_SRC)
    destination = _address(dict(attributes(original.get(_TUPLE_IP, b""))), _IP_V4_DST, _IP_V6_DST)
    if source is None or destination is None or _PROTO_NUM not in asked:
        return None
    # The header says the IP version. Only the reply tuple names the backend: a client may reuse its
    # port before the deletion, and that connection can have the same ID too, which is a hash of the
    # original tuple and a memory address. Source: nf_ct_get_id in Linux.
    key = body[: len(_NFGENMSG)] + nested(_TUPLE_REPLY, found[_TUPLE_REPLY])
    key += b"".join(attribute(kind, found[kind]) for kind in (_ID, _ZONE) if kind in found)
    return TrackedConnection(
        protocol=asked[_PROTO_NUM][0],
        asked_address=destination,
        asked_port=int.from_bytes(asked.get(_PROTO_DST_PORT, b""), "big"),
        answer_address=source,
        is_answered=bool(int.from_bytes(found.get(_STATUS, b""), "big") & _STATUS_ANSWERED),
        key=key,
        tcp_state=_parse_tcp_state(found.get(_PROTOINFO, b"")),
    )


def _parse_tcp_state(protoinfo: bytes) -> int | None:
    tcp = dict(attributes(protoinfo)).get(_PROTOINFO_TCP, b"")
    return next((value[0] for kind, value in attributes(tcp) if kind == _PROTOINFO_TCP_STATE), None)


def _address(found: dict[int, bytes], *kinds: int) -> IPAddress | None:
    packed = next((found[kind] for kind in kinds if kind in found), None)
    return None if packed is None else ipaddress.ip_address(packed)

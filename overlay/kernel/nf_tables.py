"""Netlink messages that change elements of nftables maps, and the chains that read them.

Pure: packs requests, opens nothing. libnftables would first read all tables, and then take the text
apart: some 1.5 ms for each change of a service, where these messages take 0.1 ms. Numbers are those
of linux/netfilter/nf_tables.h and linux/netfilter/nfnetlink.h.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterable, Sequence

import msgspec

from overlay.kernel.rtnetlink import NLM_F_APPEND, NLM_F_CREATE, Message, attribute, nested

_NF_TABLES = 10
_NEW_CHAIN, _NEW_RULE, _DELETE_RULE = _NF_TABLES << 8 | 3, _NF_TABLES << 8 | 6, _NF_TABLES << 8 | 8
_NEW_ELEMENTS, _DELETE_ELEMENTS = _NF_TABLES << 8 | 12, _NF_TABLES << 8 | 14
_BATCH_BEGIN, _BATCH_END = 16, 17
_FAMILY_INET = 1
_HEADER = struct.pack("=BBH", _FAMILY_INET, 0, 0)
_BATCH_HEADER = struct.pack(">BBH", 0, 0, _NF_TABLES)

_LIST_TABLE, _LIST_MAP, _LIST_ELEMENTS = 1, 2, 3
_LIST_ELEMENT = 1
_ELEMENT_KEY, _ELEMENT_DATA, _ELEMENT_KEY_END = 1, 2, 10
_DATA_VALUE, _DATA_VERDICT = 1, 2
_VERDICT_CODE, _VERDICT_CHAIN = 1, 2
_GOTO, _DROP = struct.pack(">i", -4), struct.pack(">i", 0)

_CHAIN_TABLE, _CHAIN_NAME = 1, 3
_RULE_TABLE, _RULE_CHAIN, _RULE_EXPRESSIONS = 1, 2, 4
_EXPRESSION, _EXPRESSION_NAME, _EXPRESSION_DATA = 1, 1, 2
# Registers: the verdict; one of 16 bytes, and what comes after the first 4 of it; the next 16.
_VERDICT, _ONE, _ONE_AFTER_4, _TWO = 0, 1, 9, 2
_META_PROTOCOL = 15
_NETWORK_HEADER = 1
_RANDOM = 1
_DNAT = 1
# The length of an attribute, here of all elements of a message, has 16 bits.
_ELEMENTS_BYTES_MAX = 60_000


class Elements(msgspec.Struct, frozen=True):
    """Elements of one map to be added or deleted, each packed by `element`."""

    map: str
    is_added: bool
    packed: tuple[bytes, ...]


def element(key: bytes, value: bytes = b"") -> bytes:
    """Pack an element.

    Args:
        key: fields of a concatenation one after the other, each filled up to four bytes.
        value: from `address_value` or `goto_value`; empty for an element to delete.
    """
    return nested(_LIST_ELEMENT, nested(_ELEMENT_KEY, attribute(_DATA_VALUE, key)), value)


def interval(first: bytes, last: bytes) -> bytes:
    """Pack an element of a set of concatenated intervals, from its lowest and its highest key."""
    return nested(
        _LIST_ELEMENT,
        nested(_ELEMENT_KEY, attribute(_DATA_VALUE, first)),
        nested(_ELEMENT_KEY_END, attribute(_DATA_VALUE, last)),
    )


def address_value(address: bytes) -> bytes:
    """Pack the value of an element that leads to an address."""
    return nested(_ELEMENT_DATA, attribute(_DATA_VALUE, address))


def goto_value(chain: str) -> bytes:
    """Pack the value of an element that leads to a chain."""
    verdict = (attribute(_VERDICT_CODE, _GOTO), attribute(_VERDICT_CHAIN, _text(chain)))
    return nested(_ELEMENT_DATA, nested(_DATA_VERDICT, *verdict))


class Picking(msgspec.Struct, frozen=True):
    """A chain that translates a packet's destination to one that it picks at random from a map.

    Attributes:
        name: the chain's.
        is_ipv6: the packets' version.
        count: it picks from the elements (destination, 0) to (destination, count - 1).
        map: of addresses.
    """

    name: str
    is_ipv6: bool
    count: int
    map: str


def flushing(table: str, maps: Iterable[str]) -> list[Message]:
    """Write the messages that empty sets or maps; they go after the first of a `transaction`."""
    where = attribute(_LIST_TABLE, _text(table))
    return [
        Message(_DELETE_ELEMENTS, 0, _HEADER + where + attribute(_LIST_MAP, _text(name)))
        for name in maps
    ]


def transaction(
    table: str, chains: Iterable[Picking], changes: Iterable[Elements]
) -> list[Message]:
    """Write the messages that change a table of family inet, for `NetlinkSocket.transact`.

    Args:
        table: its name.
        chains: to be made, or emptied and made anew.
        changes: in this order.
    """
    messages = [Message(_BATCH_BEGIN, 0, _BATCH_HEADER)]
    for chain in chains:
        messages += _restated(table, chain)
    for change in changes:
        kind, flags = (_NEW_ELEMENTS, NLM_F_CREATE) if change.is_added else (_DELETE_ELEMENTS, 0)
        where = attribute(_LIST_TABLE, _text(table)) + attribute(_LIST_MAP, _text(change.map))
        for packed in _portions(change.packed):
            body = _HEADER + where + nested(_LIST_ELEMENTS, packed)
            messages.append(Message(kind, flags, body))
    return [*messages, Message(_BATCH_END, 0, _BATCH_HEADER)]


def _restated(table: str, chain: Picking) -> list[Message]:
    name = _text(chain.name)
    where = attribute(_RULE_TABLE, _text(table)) + attribute(_RULE_CHAIN, name)
    made = attribute(_CHAIN_TABLE, _text(table)) + attribute(_CHAIN_NAME, name)
    drop = nested(_DATA_VERDICT, attribute(_VERDICT_CODE, _DROP))
    rules = (
        _picking(chain),
        _expression("immediate", _number(1, _VERDICT), nested(2, drop)),
    )
    return [
        Message(_NEW_CHAIN, NLM_F_CREATE, _HEADER + made),
        Message(_DELETE_RULE, 0, _HEADER + where),
        *(
            Message(
                _NEW_RULE,
                NLM_F_CREATE | NLM_F_APPEND,
                _HEADER + where + nested(_RULE_EXPRESSIONS, rule),
            )
            for rule in rules
        ),
    ]


def _picking(chain: Picking) -> bytes:
    """Pack a rule as libnftables does; numbers are those of each expression's attributes."""
    if chain.is_ipv6:
        family, place, length, after = socket.AF_INET6, 24, 16, _TWO
    else:
        family, place, length, after = socket.AF_INET, 16, 4, _ONE_AFTER_4
    value = attribute(_DATA_VALUE, bytes([family]))
    return b"".join(
        (
            _expression("meta", _number(1, _ONE), _number(2, _META_PROTOCOL)),
            _expression("cmp", _number(1, _ONE), _number(2, 0), nested(3, value)),
            _expression(
                "payload",
                _number(1, _ONE),
                _number(2, _NETWORK_HEADER),
                _number(3, place),
                _number(4, length),
            ),
            _expression("numgen", _number(1, after), _number(2, chain.count), _number(3, _RANDOM)),
            _expression(
                "lookup", attribute(1, _text(chain.map)), _number(2, _ONE), _number(3, _ONE)
            ),
            _expression("nat", _number(1, _DNAT), _number(2, family), _number(3, _ONE)),
        )
    )


def _expression(name: str, *data: bytes) -> bytes:
    return nested(
        _EXPRESSION, attribute(_EXPRESSION_NAME, _text(name)), nested(_EXPRESSION_DATA, *data)
    )


def _number(kind: int, value: int) -> bytes:
    return attribute(kind, struct.pack(">I", value))


def _portions(packed: Sequence[bytes]) -> Iterable[bytes]:
    portion = bytearray()
    for one in packed:
        if len(portion) + len(one) > _ELEMENTS_BYTES_MAX:
            yield bytes(portion)
            portion.clear()
        portion += one
    yield bytes(portion)


def _text(name: str) -> bytes:
    return name.encode() + b"\0"

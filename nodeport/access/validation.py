"""Checks what nodes report about themselves and their tasks. Pure.

A certificate proves which node a message comes from, not that the message is true: an attacker who
controls a worker can send anything. So everything that a node reports passes through this module
before it is stored, shown or used. Numbers have to be finite and in the range of the Engine API,
times must not be in the future, texts have to be printable and short, and addresses have to be IP
addresses. Texts and times are corrected; numbers and formats that no honest node sends are refused.

Whether a task belongs to the node that reports it, and whether its state goes forward, is checked
in `manager/dispatcher/statuses.py`, as this takes the store.
"""

from __future__ import annotations

import ipaddress
import math
import re
from collections.abc import Sequence
from typing import Any

import msgspec

from proto.errors import InvalidError
from proto.networking.macs import parse_mac
from proto.objects import (
    ATTACHMENTS_BYTES_MAX,
    LINK_MTU_MAX,
    LINK_MTU_MIN,
    LISTENERS_MAX,
    NANOSECONDS,
    NODE_ADDRESSES_MAX,
    OCCUPIED_MAX,
    AttachmentRequest,
    NodeDescription,
    TaskStatus,
)
from proto.objects.cluster import CLEAR_PEERS_MAX
from proto.parsing.address import HOSTNAME_CHARACTERS_MAX, PORT_MAX, ip_of, split_port
from proto.sessions.logs import LogRecord
from proto.text import printable

INTEGER_MAX = 2**63 - 1
"""The largest number in the Engine API: its clients use signed integers of 64 bits."""

MOMENT_NANOSECONDS_MAX = 253_402_300_799 * NANOSECONDS
"""The last second of the year 9999, the latest time that RFC 3339 can express."""

ADDRESS_CHARACTERS_MAX = 64
WORD_CHARACTERS_MAX = 1_024
"""The longest name or value in a node's description."""

TEXT_CHARACTERS_MAX = 4_096
"""The longest message or error of a task."""

_FAMILIES = 2

INSTANCE_CHARACTERS_MAX = 128
PORTS_MAX = 10_000
PORT_NAMES_CHARACTERS_MAX = 262_144
"""Of all ports of a task together, so that its status fits into one write."""
FILES_MAX = 10_000
PROCESS_ID_MAX = 2**31 - 1
EXIT_CODE_MAX = 2**31 - 1


_COUNT = re.compile(r"[0-9]{1,19}")
# 32 bytes in base 64: the last letter has two bits left, which are 0. Otherwise a key could be
# written in four ways, and a node could claim the key of another in one of the others.
_TUNNEL_KEY = re.compile(r"([0-9A-Za-z+/]{42}[AEIMQUYcgkosw048]=)?")
_CONTAINER_ID = re.compile(r"[0-9A-Za-z_.-]{0,128}")
_FILE_ID = re.compile(r"[0-9a-z]{1,32}\.[0-9]{1,18}")


def decoded[T](decoder: msgspec.msgpack.Decoder[T], data: bytes, what: str) -> T:
    """Decode a part of a message from another node; errors call the message `what`.

    Raises:
        InvalidError: the data cannot be read, or is nested too deeply for the decoder.
    """
    try:
        return decoder.decode(data)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise InvalidError(f"{what} cannot be read: {error}") from error


def checked_description(description: NodeDescription) -> NodeDescription:
    """Return a node's description with its texts made printable and short.

    Raises:
        InvalidError: the description has a number that is out of range, or an address that cannot
            be read. All other nodes send packets to that address.
    """
    data_path_address = node_address(description.data_path_address, "")
    if description.data_path_address and not data_path_address:
        raise InvalidError("the data-path address in the node's description is not an IP address")
    for resource in (*description.resources.generic, *description.generic):
        if not resource.is_named and not _is_count(resource.value):
            raise InvalidError("a count in the node's description is not a number")
    cleaned: list[Any] = _cleaned(msgspec.to_builtins(description))
    checked = msgspec.convert(cleaned, NodeDescription)
    if len(description.occupied) > OCCUPIED_MAX or not all(map(_is_network, description.occupied)):
        raise InvalidError(
            f"the node's description has more than {OCCUPIED_MAX} occupied networks, or one that "
            "cannot be read"
        )
    if len(description.addresses) > NODE_ADDRESSES_MAX or not all(
        map(_is_plain_address, description.addresses)
    ):
        raise InvalidError(
            f"the node's description has more than {NODE_ADDRESSES_MAX} addresses, or one that "
            "cannot be read"
        )
    if len(description.mtus) not in {0, len(description.addresses)} or not all(
        LINK_MTU_MIN <= mtu <= LINK_MTU_MAX for mtu in description.mtus
    ):
        raise InvalidError(
            f"the node's description needs an MTU from {LINK_MTU_MIN} to {LINK_MTU_MAX} for each "
            "of its addresses, or none"
        )
    if len(description.listeners) > LISTENERS_MAX or not all(
        listener.protocol in {"tcp", "udp", "sctp"}
        and 0 < listener.port <= PORT_MAX
        and (not listener.address or _ip_address(listener.address) is not None)
        for listener in description.listeners
    ):
        raise InvalidError(
            f"the node's description has more than {LISTENERS_MAX} listening ports, or one that "
            "cannot be read"
        )
    if len(description.clear_peers or ()) > CLEAR_PEERS_MAX:
        raise InvalidError(f"the node's description names more than {CLEAR_PEERS_MAX} other nodes")
    keys = (description.tunnel_key, description.spare_tunnel_key)
    is_twice = bool(keys[0]) and keys[0] == keys[1]
    if (
        is_twice
        or not all(map(_TUNNEL_KEY.fullmatch, keys))
        or description.tunnel_slot not in {0, 1}
    ):
        raise InvalidError("the keys in the node's description are not WireGuard keys")
    return msgspec.structs.replace(
        checked,
        hostname=printable(description.hostname, HOSTNAME_CHARACTERS_MAX),
        data_path_address=data_path_address,
    )


def _is_network(text: str) -> bool:
    try:
        ipaddress.ip_network(text)
    except ValueError:
        return False
    return True


def _is_plain_address(text: str) -> bool:
    """Tell whether a text is an IP address without a zone, in the form that Python writes."""
    address = _ip_address(text)
    return address is not None and str(address) == text and "%" not in text


def _is_count(value: str) -> bool:
    return _COUNT.fullmatch(value) is not None and int(value) <= INTEGER_MAX


def _cleaned(value: Any) -> Any:
    """Check a value and everything in it, so that new fields are checked without a change here."""
    match value:
        case str():
            return printable(value, WORD_CHARACTERS_MAX)
        case bool() | None:
            return value
        case int() if not 0 <= value <= INTEGER_MAX:
            raise InvalidError(
                f"the number {value} in the node's description is out of range: it must be from 0 "
                f"to {INTEGER_MAX}"
            )
        case float() if not math.isfinite(value):
            raise InvalidError("a number in the node's description is not finite")
        case dict():
            return {_cleaned(key): _cleaned(item) for key, item in value.items()}
        case list() | tuple():
            return [_cleaned(item) for item in value]
        case _:
            return value


def checked_status(status: TaskStatus, *, since: float, now: float) -> TaskStatus:
    """Return the status of a task with its texts and its times corrected.

    Args:
        status: the status as the node reported it.
        since: when the task was created, in seconds since the epoch. Earlier times in the status
            are set to `now`, as the node's clock may be wrong.
        now: seconds since the epoch. Later times in the status are set to this one, since a restart
            delay may be counted from them.

    Raises:
        InvalidError: a number is out of range, or an ID or a port is malformed.
    """
    if not 0 <= status.pid <= PROCESS_ID_MAX:
        raise InvalidError("the task's process ID is out of range")
    if status.exit_code is not None and not -EXIT_CODE_MAX <= status.exit_code <= EXIT_CODE_MAX:
        raise InvalidError("the task's exit code is out of range")
    if not _CONTAINER_ID.fullmatch(status.container_id):
        raise InvalidError("the ID of the task's container is malformed")
    if len(status.host_ports) > PORTS_MAX:
        raise InvalidError(f"the task has more than {PORTS_MAX} ports")
    if sum(len(port.name) for port in status.host_ports) > PORT_NAMES_CHARACTERS_MAX:
        raise InvalidError("the names of the task's ports are too long")
    for port in status.host_ports:
        if not (0 <= port.target_port <= PORT_MAX and 0 <= port.published_port <= PORT_MAX):
            raise InvalidError("the number of one of the task's ports is out of range")
        if len(port.name) > HOSTNAME_CHARACTERS_MAX or not port.name.isprintable():
            raise InvalidError("the name of one of the task's ports is malformed")
    if len(status.files or ()) > FILES_MAX or not all(map(_FILE_ID.fullmatch, status.files or ())):
        raise InvalidError("the list of the task's secrets and configs is malformed")
    closed = (port for port in status.closed_ports[:PORTS_MAX] if 0 < port <= PORT_MAX)
    is_short = sum(len(path) + 1 for path in status.image_volumes or ()) <= TEXT_CHARACTERS_MAX
    return msgspec.structs.replace(
        status,
        timestamp=moment_between(since, status.timestamp, now),
        running_at=status.running_at and moment_between(since, status.running_at, now),
        message=printable(status.message, TEXT_CHARACTERS_MAX),
        err=printable(status.err, TEXT_CHARACTERS_MAX),
        closed_ports=tuple(closed),
        wait=None,  # Only the leader lets a task wait.
        image_volumes=status.image_volumes if is_short else None,
    )


def checked_attachments(wanted: Sequence[AttachmentRequest]) -> tuple[AttachmentRequest, ...]:
    """Return a node's requests for places of its containers on the cluster's networks.

    Raises:
        InvalidError: there are too many, or one of them is malformed.
    """
    if len(msgspec.msgpack.encode(wanted)) > ATTACHMENTS_BYTES_MAX:
        raise InvalidError("the network attachment requests of standalone containers are too large")
    for one in wanted:
        if len(one.addresses) > _FAMILIES:
            raise InvalidError("a container requests too many addresses on a network")
        if not one.has_usual_texts:
            raise InvalidError("a container's network attachment request is malformed")
        if not one.id or not _CONTAINER_ID.fullmatch(one.container_id):
            raise InvalidError("a container's network attachment request has no valid ID")
        if one.mac and parse_mac(one.mac) != one.mac:
            raise InvalidError("the MAC address that a container requests is malformed")
    return tuple(wanted)


def checked_record(record: LogRecord) -> LogRecord:
    """Return a line of output with a time that can be written as a date.

    The text is not changed: clients get the output of their programs as it is.
    """
    if 0 <= record.time_ns <= MOMENT_NANOSECONDS_MAX:
        return record
    time_ns = min(max(record.time_ns, 0), MOMENT_NANOSECONDS_MAX)
    return msgspec.structs.replace(record, time_ns=time_ns)


def checked_text(text: str) -> str:
    """Return a message from a node, made printable and short."""
    return printable(text)[:TEXT_CHARACTERS_MAX]


def moment_between(since: float, moment: float, now: float) -> float:
    """Return a time from a node if it lies between `since` and `now`; otherwise `now`.

    Delays and times of monitoring are counted from it, which a node whose clock is behind must not
    shorten. All times are seconds since the epoch.
    """
    return moment if since <= moment < now else now


def checked_instance(instance: str) -> str:
    """Return the random text by which a daemon is told from others that use the same node ID.

    Raises:
        InvalidError: the text is longer than those that daemons draw.
    """
    if len(instance) > INSTANCE_CHARACTERS_MAX:
        raise InvalidError(
            f"the daemon's instance ID has more than {INSTANCE_CHARACTERS_MAX} characters"
        )
    return instance


def checked_hostname(hostname: str) -> str:
    """Return the hostname of a machine that joins the cluster.

    Raises:
        InvalidError: the hostname is too long or not printable.
    """
    if len(hostname) > HOSTNAME_CHARACTERS_MAX or not hostname.isprintable():
        raise InvalidError(
            f"the node's hostname is not valid: it must have at most {HOSTNAME_CHARACTERS_MAX} "
            "printable characters"
        )
    return hostname


def node_address(claimed: str, peer: str) -> str:
    """Return the IP address of a node: the one that it reports, or else that of its connection.

    Args:
        claimed: the address that the node reports, with or without a port. It is ignored if it is
            "", unspecified (such as 0.0.0.0) or not an IP address.
        peer: the address from which its connection comes; "" if there is none.
    """
    for text in (claimed, peer):
        address = _ip_address(text)
        if address is not None and not address.is_unspecified and not address.is_multicast:
            return str(address)
    return ""


def session_address(claimed: str, peer: str) -> str:
    """Return the IP address of a node with a session: that of its connection, if possible.

    A node could report any address, and managers allow more connections from the addresses of
    nodes than from others. If the connection comes from the manager's own machine, its address
    says nothing, so the reported one is used.

    Args:
        claimed: the address that the node reports; see `node_address`.
        peer: the address from which the session's connection comes; "" if there is none.

    Source: SwarmKit's dispatcher takes the address of the connection, too.
    """
    seen = _ip_address(peer)
    if seen is not None and not seen.is_loopback and not seen.is_unspecified:
        return str(seen)
    return node_address(claimed, peer)


def checked_port_address(text: str, what: str) -> str:
    """Return the address `IP:port` (IPv6 in brackets) at which a manager can be reached.

    Raises:
        InvalidError: the text is not such an address.
    """
    try:
        host, _ = split_port(text, what, default=None)
    except InvalidError:
        host = ""
    if ip_of(host) is None:
        raise InvalidError(f"{what} {printable(text, ADDRESS_CHARACTERS_MAX)!r} is not IP:port")
    return text


def _ip_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Return the IP address in a text with or without a port; None if there is none."""
    try:
        return ip_of(split_port(text, "", port_min=0)[0])
    except InvalidError:
        return None

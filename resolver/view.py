"""Answers the DNS queries of containers from the copy of the cluster's names. Pure.

`NameView.answer` takes a query as bytes and returns the answer as bytes, or says that the query
must be forwarded to a name server. Answers are kept until the names change, so that a repeated
query costs one look-up in a dictionary and is not even parsed.

The existence of a name in the copy is never denied. If it has no address of the requested type, or
if none of a service's tasks serves, the answer has no records. While one of the container's
networks is missing from the copy, a query for an unknown name gets SERVFAIL, after which clients
try again, and not NXDOMAIN.
"""

from __future__ import annotations

from resolver import message
from resolver.zone import IPV4_BYTES, IPV6_BYTES, Zone, split

TTL_SECONDS = 5
READY_MAX = 128
"""How many answers each view keeps. One takes some 300 bytes."""

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping

_NO_LINKS: Mapping[bytes, bytes] = {}
_OWN_STACK = message.name_of("*")

# A query for any type may be answered with one type. Source: RFC 8482.
_ADDRESS_BYTES = {message.A: IPV4_BYTES, message.AAAA: IPV6_BYTES, message.ANY: IPV4_BYTES}


class Forwarded:
    """A query that must be forwarded to a name server.

    Attributes:
        data: the query as it came.
        query: the same, parsed.
        instead: the answer for the client if the name server knows no such name. It is set for one
            of the cluster's names with a search domain appended; otherwise None.
    """

    __slots__ = ("data", "instead", "query")

    def __init__(self, data: bytes, query: message.Query, instead: bytes | None) -> None:
        self.data = data
        self.query = query
        self.instead = instead


class _Turning:
    """An answer with several records, which begins with another record each time."""

    __slots__ = ("after", "before", "length", "next", "records", "step")

    def __init__(self, before: bytes, records: list[bytes], count: int, after: bytes) -> None:
        self.before = before
        self.after = after
        self.step = len(records[0])
        self.length = self.step * count
        # The records are here twice, so that every rotation is one slice.
        self.records = b"".join(records) * 2
        self.next = 0

    def turn(self) -> bytes:
        """Return the next rotation of the answer, without the query's ID."""
        start = self.next
        self.next = (start + self.step) % (len(self.records) // 2)
        return self.before + self.records[start : start + self.length] + self.after


class NameView:
    """The names that containers on certain networks can resolve.

    Args:
        zone: the node's copy of all names, which may change at any time.
        networks: the IDs of the networks. If several know a name, the first of these decides.
        search: the search domains that clients may append, in binary form.
        is_forwarded: whether queries may be forwarded; False if all networks are internal.
        links: names that only these containers use, each with the name that it stands for.
    """

    def __init__(
        self,
        zone: Zone,
        networks: tuple[str, ...],
        search: tuple[bytes, ...],
        *,
        is_forwarded: bool,
        links: Mapping[bytes, bytes] = _NO_LINKS,
    ) -> None:
        self._zone = zone
        self._links = links
        self._prefix = b".".join(message.labels_of(links.get(_OWN_STACK, b"\0")))
        self._networks = networks
        self._search = search
        self._is_forwarded = is_forwarded
        self._generation = -1
        self._ready: dict[bytes, bytes | _Turning] = {}

    def answer(self, data: bytes) -> bytes | Forwarded | None:
        """Answer a query that came by UDP; None if it must not be answered."""
        if self._generation != self._zone.generation:
            self._ready.clear()
            self._generation = self._zone.generation
        ready = self._ready.get(data[2:])
        if ready is None:
            return self._work_out(data, 0)
        if ready.__class__ is bytes:
            return data[:2] + ready
        return data[:2] + ready.turn()  # type: ignore[union-attr] # one of two classes

    def is_whole(self) -> bool:
        """Return whether the copy of these networks' names is complete."""
        return self._zone.is_whole(self._networks)

    def answer_stream(self, data: bytes) -> bytes | Forwarded | None:
        """Answer a query that came by TCP, where an answer of any length fits."""
        return self._work_out(data, message.TCP_BYTES_MAX)

    def _work_out(self, data: bytes, bytes_max: int) -> bytes | Forwarded | None:
        query = message.read_query(data)
        if query is None:
            return None
        if query.error:
            return message.write_answer(query, query.error)
        records = self._records(query.name, query.kind)
        if records is None:
            return self._answer_unknown(data, query, bytes_max)
        answer = _write(query, records, bytes_max or query.udp_bytes_max)
        if not bytes_max:
            if len(self._ready) >= READY_MAX:
                self._ready.clear()
            self._ready[data[2:]] = answer
        return data[:2] + (answer if isinstance(answer, bytes) else answer.turn())

    def _answer_unknown(
        self, data: bytes, query: message.Query, bytes_max: int
    ) -> bytes | Forwarded:
        instead = None
        for domain in self._search:
            if query.name.endswith(domain):
                records = self._records(query.name[: -len(domain)] + b"\0", query.kind)
                if records is not None:
                    answer = _write(query, records, bytes_max or query.udp_bytes_max)
                    start = query.id.to_bytes(2, "big")
                    instead = start + (answer if isinstance(answer, bytes) else answer.turn())
                    break
        if not self.is_whole():
            return instead or message.write_answer(query, message.SERVER_FAILURE)
        if self._is_forwarded:
            return Forwarded(data, query, instead)
        return instead or message.write_answer(query, message.NO_SUCH_NAME)

    def _records(self, name: bytes, kind: int) -> list[bytes] | None:
        """Return the records for a name; None if the copy does not have the name."""
        name = self._links.get(name) or self._find_own(name)
        is_known = False
        for network_id in self._networks:
            network = self._zone.networks.get(network_id)
            if network is None:
                continue
            found = network.find(name)
            if found is None and network.name and name.endswith(network.name):
                found = network.find(name[: -len(network.name)] + b"\0")
            if found is not None:
                is_known = True
                length = _ADDRESS_BYTES.get(kind)
                records = [
                    message.address_record(address, TTL_SECONDS)
                    for addresses in found
                    for address in split(addresses)
                    if len(address) == length
                ]
                if records:
                    return records
        if is_known:
            return []
        address = message.reversed_address(name)
        return None if address is None else self._pointers(address, kind)

    def _find_own(self, name: bytes) -> bytes:
        """Return the full name of the own stack's service with a short name; or else the name."""
        labels = message.labels_of(name) if self._prefix else []
        if len(labels) == 1:
            full = message.name_of((self._prefix + labels[0]).decode("latin-1"))
            for network in filter(None, map(self._zone.networks.get, self._networks)):
                if full and network.find(full) is not None and network.find(name) is not None:
                    return full
        return name

    def _pointers(self, address: bytes, kind: int) -> list[bytes] | None:
        for network_id in self._networks:
            network = self._zone.networks.get(network_id)
            name = None if network is None else network.name_at(address)
            if name is not None:
                is_asked = kind in {message.PTR, message.ANY}
                return [message.pointer_record(name, TTL_SECONDS)] if is_asked else []
        return None


def _write(query: message.Query, records: list[bytes], bytes_max: int) -> bytes | _Turning:
    """Write an answer without its ID, with as many records as fit."""
    edns = message.edns_record() if query.has_edns else b""
    room = bytes_max - message.HEADER_BYTES - len(query.question) - len(edns)
    if len(records) < 2:  # noqa: PLR2004 -- nothing to rotate
        return message.write_answer(query, records=b"".join(records), count=len(records))[2:]
    count = min(len(records), room // len(records[0]))
    whole = message.write_answer(query, count=count, is_cut=count < len(records))
    head = whole[2 : len(whole) - len(edns)]
    return _Turning(head, records, count, edns)

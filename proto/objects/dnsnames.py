"""What the leader knows of its DNS names. As in `spec.py`, fields are only appended."""

from __future__ import annotations

from proto.objects.spec import Stored


class DnsName(Stored, frozen=True):
    """A name as it was last read.

    Attributes:
        addresses: the values of its A and AAAA records, also those of others.
        ttl_seconds: the longest of these records, which may predate the setting.
        error: why it could not be brought up to date.
    """

    name: str
    addresses: tuple[str, ...] = ()
    ttl_seconds: int = 0
    error: str = ""


class DnsState(Stored, frozen=True):
    """The names, and the addresses that may be removed from them.

    Attributes:
        own: those that the cluster's nodes have or had. Each is stored before it is written.
        is_held: whether this is a restored cluster, whose original may still keep the names.
    """

    own: tuple[str, ...] = ()
    names: tuple[DnsName, ...] = ()
    is_held: bool = False

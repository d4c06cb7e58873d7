"""Reads the bodies of requests. Pure.

The JSON of domain objects is declared in `proto/objects`. This module declares the bodies of
requests that are not domain objects.
"""

from __future__ import annotations

from typing import Annotated, Any, override

import msgspec

from engine.schema.exceptions import Given
from engine.schema.read import Partly, WrongError, read_fields
from proto.errors import InvalidError
from proto.objects import ClusterSpec, NodeAvailability
from proto.objects.notes import Called


def decoded[S: msgspec.Struct](value: Any, wanted: type[S]) -> S:
    """Convert a body, which is decoded JSON, to a struct.

    Raises:
        InvalidError: a member is wrong; the message has its path.
    """
    return wanted(**decoded_fields(value, wanted))


def decoded_fields(value: Any, wanted: type[msgspec.Struct]) -> Given:
    """Return only those fields of a struct that a body contains; see `decoded`."""
    try:
        return read_fields(wanted, value)
    except WrongError as error:
        raise InvalidError(str(error)) from None
    except RecursionError:
        raise InvalidError("the request body is nested too deeply") from None


class WireInit(msgspec.Struct, frozen=True, kw_only=True):
    """The body of /swarm/init."""

    listen_addr: str = ""
    advertise_addr: str = ""
    data_path_addr: str = ""
    data_path_port: int = 0
    default_addr_pool: tuple[str, ...] = ()
    subnet_size: int = 0
    force_new_cluster: bool = False
    auto_lock_managers: bool = False
    availability: Annotated[NodeAvailability, Called("availability")] = NodeAvailability.ACTIVE
    spec: Annotated[Given, Partly(ClusterSpec)] = {}

    @override
    def __repr__(self) -> str:
        """Hide the keys that the spec may contain."""
        return f"WireInit(advertise_addr={self.advertise_addr!r})"


class WireJoin(msgspec.Struct, frozen=True, kw_only=True):
    """The body of /swarm/join."""

    listen_addr: str = ""
    advertise_addr: str = ""
    data_path_addr: str = ""
    remote_addrs: tuple[str, ...] = ()
    join_token: str = ""
    availability: Annotated[NodeAvailability, Called("availability")] = NodeAvailability.ACTIVE

    @override
    def __repr__(self) -> str:
        """Hide the token."""
        return f"WireJoin(remote_addrs={self.remote_addrs!r})"


class WireUnlock(msgspec.Struct, frozen=True):
    """The body of /swarm/unlock."""

    unlock_key: str = ""

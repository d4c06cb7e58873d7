"""Who makes a request, and how a manager tells that to another node. Pure."""

from __future__ import annotations

import base64
from typing import Literal

import msgspec

from proto.errors import DeniedError

PRINCIPAL_HEADER = "Swarm-Principal"
"""Carries a `Voucher`. It is accepted only from a manager, on the API port or through the relay."""

PrincipalKind = Literal["local", "client", "user", "node", "scraper", "anonymous"]


class Principal(msgspec.Struct, frozen=True):
    """The caller of a request.

    Attributes:
        kind: `local` is a user of the daemon's socket, `client` and `node` have a certificate,
            `user` has a credential of a user or service account, `scraper` is whoever connects to
            `--metrics-addr`, and `anonymous` has proved nothing.
        id: the user ID on the host, or the ID of the client, account or node.
        name: the name of the user or client; the ID if there is no name.
        source: the caller's IP address, or `unix:` and its process ID.
        credential: by what a `user` is known: `client:`, `token:` or `task:`, and that row's ID.
    """

    kind: PrincipalKind
    id: str = ""
    name: str = ""
    source: str = ""
    credential: str = ""


class Voucher(msgspec.Struct, frozen=True):
    """A manager's statement about the caller of a request that it passes on.

    Attributes:
        via: the ID of the manager that authenticated the caller.
        request_id: the ID of the request in that manager's audit log; "" if it has no record.
    """

    principal: Principal
    via: str
    request_id: str = ""


_DECODER = msgspec.json.Decoder(Voucher)


def header_of(voucher: Voucher) -> str:
    """Return the value of `PRINCIPAL_HEADER`. It is base64, so no name can break the header."""
    return base64.b64encode(msgspec.json.encode(voucher)).decode("ascii")


def voucher_in(header: str) -> Voucher:
    """Read the value of `PRINCIPAL_HEADER`.

    Raises:
        DeniedError: it is malformed, or names a kind of caller that this version does not know.
    """
    try:
        return _DECODER.decode(base64.b64decode(header, validate=True))
    except ValueError, msgspec.DecodeError:
        raise DeniedError(
            f"this node cannot read the header {PRINCIPAL_HEADER}: upgrade swarmd on it"
        ) from None

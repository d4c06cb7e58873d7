"""The URLs that webhooks may have. Pure.

The leader sends the requests from inside the cluster's network, so an administrator lists the
targets. A URL is allowed if it has a target's scheme, host and port, and a path below the target's.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple
from urllib.parse import unquote

from proto.errors import DeniedError, InvalidError

URL_CHARACTERS_MAX = 2_000
TARGETS_MAX = 100

# This is stricter than URLs are, so that no HTTP client can find another host in one.
_URL = re.compile(
    r"(?P<scheme>https?)://(?P<host>[a-z0-9_.-]+|\[[0-9a-f:.]+\])(?::(?P<port>[0-9]{1,5}))?"
    r"(?P<path>/[\w.~!$&'()*+,;=:@%/-]*)?(?P<query>\?[\w.~!$&'()*+,;=:@%/?-]*)?",
    re.ASCII | re.IGNORECASE,
)
_PORTS = {"http": 80, "https": 443}
_PORT_MAX = 65_535


class Address(NamedTuple):
    """A URL: `origin` is its scheme, host and port, and `segments` are those of its path."""

    origin: str
    segments: tuple[str, ...]


def parse_url(url: str) -> Address:
    """Read a webhook's URL. The error does not quote it, since its path may be a secret."""
    match = _URL.fullmatch(url) if len(url) <= URL_CHARACTERS_MAX else None
    if match is not None:
        scheme, path = match["scheme"].lower(), match["path"] or ""
        port = int(match["port"] or _PORTS[scheme])
        has_dots = ".." in re.split(r"[/\\;]", unquote(unquote(path)))
        if 0 < port <= _PORT_MAX and not has_dots:
            origin = f"{scheme}://{match['host'].lower()}:{port}"
            return Address(origin, tuple(filter(None, path.split("/"))))
    raise InvalidError(
        "invalid webhook URL: use http(s)://HOST[:PORT][/PATH], in ASCII, without credentials, "
        f'a fragment or "..", with at most {URL_CHARACTERS_MAX} characters'
    )


def check_allowed(url: str, targets: Iterable[str]) -> None:
    """Deny a URL that is below none of the targets."""
    address = parse_url(url)
    for origin, segments in map(parse_url, targets):
        if origin == address.origin and address.segments[: len(segments)] == segments:
            return
    raise DeniedError(
        f"this URL at {address.origin} is not an allowed target of webhooks: an administrator "
        "allows one with swarm repo webhook allow URL"
    )

"""The daemon's HTTP proxy settings. A proxy's URL may contain a password. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import override

import msgspec

_VARIABLES = ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")


class Proxies(msgspec.Struct, frozen=True, rename="kebab", forbid_unknown_fields=True):
    """The proxy options, as in the key `proxies` of dockerd's configuration file."""

    http_proxy: str = ""
    https_proxy: str = ""
    no_proxy: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the URLs."""
        return "Proxies(hidden)"

    def environment(self) -> dict[str, str]:
        """Return the variables that these options set; they take precedence over lower case."""
        values = (self.http_proxy, self.https_proxy, self.no_proxy)
        return {name: value for name, value in zip(_VARIABLES, values, strict=True) if value}


def shown_proxies(environment: Mapping[str, str]) -> tuple[str, ...]:
    """Return the HTTP proxy, the HTTPS proxy and the exceptions, with credentials masked."""
    values = (environment.get(name) or environment.get(name.lower(), "") for name in _VARIABLES)
    return tuple(map(_masked, values))


def _masked(url: str) -> str:
    credentials, at, rest = url.rpartition("@")
    scheme, separator, _ = credentials.partition("://")
    return f"{scheme + separator if separator else ''}xxxxx:xxxxx@{rest}" if at else url

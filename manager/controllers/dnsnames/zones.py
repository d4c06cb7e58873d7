"""The operations on a zone, at a name server or a provider. Runs in child processes."""

from __future__ import annotations

from typing import Protocol

from proto.errors import ProviderError


class LimitedError(ProviderError):
    """The provider wants a pause of `seconds`."""

    seconds = 0.0


class Records(Protocol):
    """The records of one name. All methods raise `ProviderError`."""

    def list_values(self, kind: str) -> dict[str, int]:
        """Return the values of a type, each with its TTL."""

    def add(self, kind: str, value: str) -> None:
        """Add a value, unless it is there."""

    def remove(self, kind: str, value: str) -> None:
        """Remove a value, if it is there."""

    def list_served(self, kind: str) -> set[str]:
        """Return the addresses that visitors get, which a CDN replaces with its own."""


def refuse_alias(name: str) -> ProviderError:
    """Return the error for a name that is a CNAME."""
    return ProviderError(f"{name} is a CNAME: remove that record, or name its target instead")

"""Chooses between a provider and a name server. Runs in child processes."""

from __future__ import annotations

from contextlib import AbstractContextManager

from manager.controllers.dnsnames.zones import Records
from proto.objects.certificates import DnsSettings


def open_records(
    settings: DnsSettings, name: str, ttl_seconds: int, *, follows_alias: bool = False
) -> AbstractContextManager[Records]:
    """Find a name's zone. With `follows_alias`, a CNAME leads to the name that is changed."""
    if settings.provider:
        from manager.controllers.dnsnames import provider  # noqa: PLC0415 -- slow to load

        return provider.open_records(settings, name, ttl_seconds, follows_alias=follows_alias)
    from manager.controllers.dnsnames import rfc2136  # noqa: PLC0415 -- like the other

    return rfc2136.open_records(settings, name, ttl_seconds, follows_alias=follows_alias)

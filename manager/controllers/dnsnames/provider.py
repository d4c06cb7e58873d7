"""Changes records through a provider's API, with `dns-lexicon`. Runs in child processes."""

from __future__ import annotations

import contextlib
import ipaddress
import logging
import re
from collections.abc import Iterator
from typing import Any, NamedTuple
from urllib.parse import quote, quote_plus

import dns.exception
import dns.name
import dns.resolver
from lexicon.client import Client
from lexicon.config import ConfigResolver

from manager.controllers.dnsnames.zones import LimitedError, Records, refuse_alias
from proto.errors import ProviderError
from proto.objects.certificates import DnsSettings
from proto.text import printable, whole_number

LOOKUP_SECONDS_MAX = 3.0
RETRY_SECONDS_MAX = 3600
_ERROR_CHARACTERS_MAX = 300
_NO_ANSWER = (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer)


class _ProviderRecords(NamedTuple):
    """`spelling` is the name as the provider lists it."""

    operations: Any
    name: str
    spelling: str
    zone: dns.name.Name

    def _list(self, kind: str) -> list[Any]:
        # Some providers ignore a filter, and list more.
        rows = self.operations.list_records(kind, self.spelling)
        return [
            row
            for row in rows
            if row["type"] == kind and row["name"].lower().rstrip(".") == self.spelling
        ]

    def list_values(self, kind: str) -> dict[str, int]:
        return {_normalize(row["content"]): int(row.get("ttl") or 0) for row in self._list(kind)}

    def add(self, kind: str, value: str) -> None:
        if value not in self.list_values(kind):
            self.operations.create_record(kind, self.spelling, value)

    def remove(self, kind: str, value: str) -> None:
        for row in self._list(kind):
            if _normalize(row["content"]) == value:
                self.operations.delete_record(None, kind, self.spelling, row["content"])

    def list_served(self, kind: str) -> set[str]:
        """Ask the zone's own servers, since a cache may have old values for hours."""
        try:
            server = min(str(row.target) for row in _resolve(self.zone, "NS"))
            resolver = dns.resolver.make_resolver_at(server)
            answer = resolver.resolve(f"{self.name}.", kind, lifetime=LOOKUP_SECONDS_MAX)
        except _NO_ANSWER:
            return set()
        except dns.exception.DNSException:  # A firewall may allow only the machine's resolver.
            try:
                answer = _resolve(dns.name.from_text(self.name), kind)
            except _NO_ANSWER:
                return set()
        return {_normalize(row.to_text()) for row in answer}


def _resolve(name: dns.name.Name, kind: str) -> dns.resolver.Answer:
    return dns.resolver.resolve(name, kind, lifetime=LOOKUP_SECONDS_MAX)


def _normalize(content: str) -> str:
    try:
        return str(ipaddress.ip_address(content))
    except ValueError:
        return content.strip('"')


def _find_target(name: dns.name.Name) -> dns.name.Name:
    """Return where a CNAME leads, also if nothing is there yet."""
    try:
        return _resolve(name, "TXT").canonical_name
    except dns.resolver.NXDOMAIN as error:
        return error.canonical_name  # type: ignore[no-any-return]
    except dns.resolver.NoAnswer as error:
        return error.kwargs["response"].canonical_name()  # type: ignore[no-any-return]


def _locate(name: str, *, follows_alias: bool) -> dns.name.Name:
    found = _find_target(wanted := dns.name.from_text(name))
    if found != wanted and not follows_alias:
        raise refuse_alias(name)
    return found


def _spell(provider: str, name: str, *, is_apex: bool) -> str:
    """Return a name as `dns-lexicon` 3.28 needs it to find its records at a provider."""
    if provider == "route53":
        return name.replace("*", r"\052")  # Route 53 lists it as an octal escape.
    return f"@.{name}" if provider == "hetzner" and is_apex else name


@contextlib.contextmanager
def open_records(
    settings: DnsSettings, name: str, ttl_seconds: int, *, follows_alias: bool
) -> Iterator[Records]:
    """Do as `opening.open_records`."""
    logging.disable()  # Providers log URLs and responses.
    try:
        found = _locate(name, follows_alias=follows_alias)
        zone = dns.resolver.zone_for_name(found, lifetime=LOOKUP_SECONDS_MAX * 2)
        name = found.to_text(omit_final_dot=True).lower()
        spelling = _spell(settings.provider, name, is_apex=found == zone)
        options = {
            "provider_name": settings.provider,
            "domain": zone.to_text(omit_final_dot=True),
            "resolve_zone_name": True,  # Otherwise it downloads a list of suffixes.
            "ttl": ttl_seconds,
            settings.provider: dict(settings.credentials),
        }
        config = ConfigResolver().with_dict(options)  # type: ignore[no-untyped-call]
        with Client(config) as operations:
            yield _ProviderRecords(operations, name, spelling, zone)
    except ProviderError:
        raise
    except dns.exception.DNSException as error:
        raise ProviderError(f"cannot look up {name}: {type(error).__name__}") from None
    except Exception as error:  # noqa: BLE001 -- each provider has its own
        raise _explain(settings, name, error) from None


def _explain(settings: DnsSettings, name: str, error: Exception) -> ProviderError:
    """Keep credentials out of the message, and whatever changes with each attempt."""
    response = getattr(error, "response", None)
    status, text = getattr(response, "status_code", 0), str(error) or type(error).__name__
    if status:
        text = f"it has answered with the status {status}"
    for value in sorted(settings.credentials.values(), key=len, reverse=True):
        for form in (value, quote(value, safe=""), quote_plus(value)):
            text = text.replace(form, "(hidden)")
    text = printable(re.sub(r"\?\S+| at 0x\w+", "", text), _ERROR_CHARACTERS_MAX)
    message = f"the DNS provider {settings.provider} has failed for {name}: {text}"
    seconds = (
        whole_number(response.headers.get("Retry-After", ""))
        if status and response is not None
        else None
    )
    if not seconds:
        return ProviderError(message)
    limited = LimitedError(message)
    limited.seconds = min(seconds, RETRY_SECONDS_MAX)
    return limited

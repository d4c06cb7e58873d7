"""Changes records at a name server, by RFC 2136. Runs in child processes."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from typing import NamedTuple

import dns.exception
import dns.message
import dns.name
import dns.query
import dns.rcode
import dns.rdatatype
import dns.tsig
import dns.update

from manager.controllers.dnsnames.zones import Records, refuse_alias
from proto.errors import ProviderError, reason_of
from proto.objects.certificates import DnsSettings
from proto.parsing.address import split_port

QUERY_SECONDS_MAX = 15
ALIASES_MAX = 8


class _ServerRecords(NamedTuple):
    settings: DnsSettings
    name: dns.name.Name
    zone: dns.name.Name
    ttl_seconds: int

    def list_values(self, kind: str) -> dict[str, int]:
        response = _ask(self.settings, dns.message.make_query(self.name, kind))
        if response.rcode() != dns.rcode.NXDOMAIN:
            self._check(response, "query")
        found = (row for row in response.answer if row.rdtype == dns.rdatatype.from_text(kind))
        return {value.to_text().strip('"'): row.ttl for row in found for value in row}

    def list_served(self, kind: str) -> set[str]:
        return set(self.list_values(kind))

    def add(self, kind: str, value: str) -> None:
        update = dns.update.UpdateMessage(self.zone)
        update.add(self.name, self.ttl_seconds, kind, value)
        self._check(_ask(self.settings, update), "update")

    def remove(self, kind: str, value: str) -> None:
        update = dns.update.UpdateMessage(self.zone)
        update.delete(self.name, kind, value)
        self._check(_ask(self.settings, update), "update")

    def _check(self, response: dns.message.Message, what: str) -> None:
        if code := response.rcode():
            raise ProviderError(
                f"the DNS server {self.settings.server} answered {dns.rcode.to_text(code)} to the "
                f"{what} of {self.name} with the key {self.settings.key_name}"
            )


@contextlib.contextmanager
def open_records(
    settings: DnsSettings, name: str, ttl_seconds: int, *, follows_alias: bool
) -> Iterator[Records]:
    """Do as `opening.open_records`."""
    try:
        wanted = dns.name.from_text(name)
        found, zone = _locate(settings, wanted)
        if found != wanted and not follows_alias:
            raise refuse_alias(name)
        yield _ServerRecords(settings, found, zone, ttl_seconds)
    except (dns.tsig.PeerError, dns.tsig.BadSignature) as error:
        raise ProviderError(
            f"the DNS server {settings.server} does not accept the TSIG key {settings.key_name}: "
            f"{error}"
        ) from None
    except (dns.exception.DNSException, OSError, EOFError) as error:
        raise ProviderError(
            f"cannot update {name} on the DNS server {settings.server}: {reason_of(error)}"
        ) from None


def _ask(settings: DnsSettings, message: dns.message.Message) -> dns.message.Message:
    # Queries are signed too, since a server may choose its view by the key.
    message.use_tsig(dns.tsig.Key(settings.key_name, settings.key_secret, settings.key_algorithm))
    host, port = split_port(settings.server, "DNS server")
    with socket.create_connection((host, port), QUERY_SECONDS_MAX) as connection:
        connection.setblocking(False)
        return dns.query.tcp(message, "", QUERY_SECONDS_MAX, sock=connection)


def _locate(settings: DnsSettings, name: dns.name.Name) -> tuple[dns.name.Name, dns.name.Name]:
    """Return the record to change and its zone. A CNAME may delegate the challenge."""
    for _ in range(ALIASES_MAX):
        response = _ask(settings, dns.message.make_query(name, dns.rdatatype.SOA))
        records = [*response.answer, *response.authority]
        aliases = [r for r in records if (r.name, r.rdtype) == (name, dns.rdatatype.CNAME)]
        if aliases:
            name = aliases[0][0].target
            continue
        for record in records:
            if record.rdtype == dns.rdatatype.SOA and name.is_subdomain(record.name):
                return name, record.name
        break
    raise ProviderError(f"the DNS server {settings.server} has no zone for {name}")

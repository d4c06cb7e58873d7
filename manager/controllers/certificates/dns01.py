"""Publishes and removes the TXT records of DNS-01 challenges. Runs in the child process."""

from __future__ import annotations

import os
import socket
import stat
import subprocess
from pathlib import Path

import dns.exception
import dns.message
import dns.name
import dns.query
import dns.rcode
import dns.rdatatype
import dns.tsig
import dns.update

from proto.errors import ProviderError, reason_of
from proto.objects.certificates import DnsSettings
from proto.parsing.address import split_port
from proto.routing.issuer import HOOK_OUTPUT
from proto.system import linux
from proto.text import printable

HOOK_SECONDS_MAX = 120
QUERY_SECONDS_MAX = 15
ALIASES_MAX = 8
TTL_SECONDS = 30
_OUTPUT_BYTES_MAX = 300


def change_record(settings: DnsSettings, host: str, value: str, *, is_present: bool) -> None:
    """Add or remove one value. Others stay, since a host and its wildcard share the record.

    Raises:
        ProviderError: the server or the hook has failed.
    """
    name = f"_acme-challenge.{host.removeprefix('*.')}."
    if settings.hook:
        _run_hook(settings.hook, "present" if is_present else "cleanup", name, value)
        return
    try:
        _update(settings, dns.name.from_text(name), value, is_present=is_present)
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


def _update(settings: DnsSettings, name: dns.name.Name, value: str, *, is_present: bool) -> None:
    name, zone = _locate(settings, name)
    update = dns.update.UpdateMessage(zone)
    if is_present:
        update.add(name, TTL_SECONDS, "TXT", value)
    else:
        update.delete(name, "TXT", value)
    if code := _ask(settings, update).rcode():
        raise ProviderError(
            f"the DNS server {settings.server} answered {dns.rcode.to_text(code)} to the update of "
            f"{name} with the key {settings.key_name}"
        )


def _run_hook(hook: str, *arguments: str) -> None:
    # The output goes to a file, since a process that the hook leaves behind would hold a pipe.
    with os.fdopen(linux.memfd_create("hook"), "w+b") as output:
        try:
            status = Path(hook).stat()
            if status.st_uid != os.geteuid() or status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
                raise ProviderError(f"the DNS hook {hook} must be writable by root only")
            code = subprocess.call(
                [hook, *arguments],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=output,
                env={k: v for k, v in os.environ.items() if not v.startswith("/proc/self/fd/")},
                timeout=HOOK_SECONDS_MAX,
            )
        except subprocess.TimeoutExpired:
            raise ProviderError(
                f"the DNS hook {hook} took more than {HOOK_SECONDS_MAX} s"
            ) from None
        except OSError as error:
            raise ProviderError(
                f"cannot run the DNS hook {hook} on {socket.gethostname()}: {error.strerror}"
            ) from None
        if code:
            output.seek(max(0, output.seek(0, os.SEEK_END) - _OUTPUT_BYTES_MAX))
            text = printable(output.read(_OUTPUT_BYTES_MAX).decode(errors="replace").strip())
            raise ProviderError(
                f"the DNS hook {hook} exited with code {code}{text and HOOK_OUTPUT}{text}"
            )

"""The options of `swarm proxy enable` that choose the issuer of certificates."""

from __future__ import annotations

from typing import Any

from cli.errors import CommandError
from cli.files.contentfile import given_text
from cli.parsing.flags import Flag, Flags
from cli.signin.prompts import pem_in
from proto.errors import InvalidError
from proto.parsing.units.durations import parse_duration
from proto.routing.issuer import ACME

_NANOSECONDS = 10**9


def _seconds(text: str) -> float:
    nanoseconds = parse_duration(text)
    if nanoseconds < 0:
        raise InvalidError("must not be negative")
    return nanoseconds / _NANOSECONDS


FLAGS = (
    Flag("acme-ca", "string", "PEM file with the ACME server's CAs (default: the managers' own)"),
    Flag("acme-challenge", "string", 'How hosts are validated: "http" (default) or "dns"'),
    Flag("acme-directory", "string", "URL of the ACME server (default: Let's Encrypt)"),
    Flag("acme-eab-file", "string", "File with an external account binding, KEY_ID:HMAC_KEY"),
    Flag("acme-email", "string", "Contact address; accepts the ACME server's terms of service"),
    Flag("dns-hook", "string", "Program on the managers that publishes DNS-01 records"),
    Flag("dns-key-file", "string", "File with the TSIG key for --dns-server"),
    Flag("dns-server", "string", "HOST[:PORT] that accepts DNS-01 records by RFC 2136"),
    Flag(
        "dns-wait",
        "duration",
        "Time for a DNS-01 record to reach all name servers (default 10s; 30s with a hook)",
        parse=_seconds,
    ),
    Flag("issuer", "string", 'Default issuer of certificates: "acme", or "cluster" (private CA)'),
)


def _secret_in(flags: Flags, name: str) -> str | None:
    path = flags.get(name)
    if not path:
        return path
    if not (text := given_text(path).strip()):
        raise CommandError(f"--{name}: {path} is empty")
    return text


def issuer_change(flags: Flags) -> dict[str, Any]:
    """Return the member `Issuer` of the request; null leaves a setting as it is."""
    return {
        "Default": flags.get("issuer"),
        "Email": flags.get("acme-email"),
        "Directory": flags.get("acme-directory"),
        "CertificateAuthority": flags.get("acme-ca") and pem_in(flags["acme-ca"]),
        "Challenge": flags.get("acme-challenge"),
        "ExternalAccount": _secret_in(flags, "acme-eab-file"),
        "Dns": {
            "Server": flags.get("dns-server"),
            "Key": _secret_in(flags, "dns-key-file"),
            "Hook": flags.get("dns-hook"),
            "WaitSeconds": flags.get("dns-wait"),
        },
    }


def issuer_rows(issuer: Any) -> list[tuple[str, str]]:
    """Describe the issuer for `swarm proxy status`."""
    default = issuer["Default"]
    rows = [("Issuer", default if default == ACME else f"{default} (see swarm proxy ca)")]
    if issuer["Directory"]:
        contact = issuer["Email"] and f" ({issuer['Email']})"
        rows += [("ACME server", issuer["Directory"] + contact), ("Challenge", issuer["Challenge"])]
    if issuer["DnsServer"]:
        rows.append(("DNS server", f"{issuer['DnsServer']} (key {issuer['DnsKeyName']})"))
    if issuer["DnsHook"]:
        rows.append(("DNS hook", issuer["DnsHook"]))
    return rows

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
    Flag("dns-credentials", "string", "TOML file with the options of --dns-provider"),
    Flag("dns-name", "list", 'Name whose addresses follow the nodes ("" for none)', many=True),
    Flag("dns-provider", "string", "DNS provider, by its name in dns-lexicon, such as cloudflare"),
    Flag("dns-ttl", "duration", "TTL of the records of --dns-name (default 60s)", parse=_seconds),
    Flag("dns-hook", "string", "Program on the managers that publishes DNS-01 records"),
    Flag("dns-key-file", "string", "File with the TSIG key for --dns-server"),
    Flag("dns-server", "string", "HOST[:PORT] that accepts updates by RFC 2136"),
    Flag(
        "dns-wait",
        "duration",
        "Time for a DNS-01 record to reach all name servers (default 30s; 10s with --dns-server)",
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


def _read_credentials(flags: Flags) -> dict[str, str] | None:
    if not (path := flags.get("dns-credentials")):
        return None
    import tomllib  # noqa: PLC0415 -- only here

    form = f'--dns-credentials: {path} must have lines such as auth_token = "..."'
    try:
        options = tomllib.loads(given_text(path))
    except tomllib.TOMLDecodeError as error:
        raise CommandError(f"{form} (line {error.lineno})") from None
    if not all(isinstance(value, str | int) for value in options.values()):
        raise CommandError(form)
    return {key: str(value) for key, value in options.items()}


def issuer_change(flags: Flags) -> dict[str, Any]:
    """Return the member `Issuer` of the request; null leaves a setting as it is."""
    newer = {
        "Provider": flags.get("dns-provider"),
        "Credentials": _read_credentials(flags),
        "Names": flags.get("dns-name"),
        "TtlSeconds": flags.get("dns-ttl"),
    }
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
            **{key: value for key, value in newer.items() if value is not None},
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
    if issuer.get("DnsProvider"):
        rows.append(("DNS provider", issuer["DnsProvider"]))
    if issuer["DnsHook"]:
        rows.append(("DNS hook", issuer["DnsHook"]))
    return rows

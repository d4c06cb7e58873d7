"""The rows of `token ls` and `auth-provider ls`, and the text of `web inspect`. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from cli.formats.client import expiry_text
from cli.output.views import Listing, Row
from gotext.durations import human_duration, parse_instant

_ACTIONS_SHOWN_MAX = 3
_TOKEN_HEADERS = {
    "ID": "ID",
    "Name": "NAME",
    "Account": "ACCOUNT",
    "Scope": "SCOPE",
    "CreatedAt": "CREATED",
    "ExpiresAt": "EXPIRES",
}
_PROVIDER_HEADERS = {"ID": "ID", "Name": "NAME", "Type": "TYPE", "URL": "URL"}
TOKENS = Listing(headers=_TOKEN_HEADERS, columns=tuple(_TOKEN_HEADERS))
PROVIDERS = Listing(headers=_PROVIDER_HEADERS, columns=tuple(_PROVIDER_HEADERS))


def _scope(token: Mapping[str, Any]) -> str:
    actions, collections = token["Actions"], token["Collections"]
    what = ",".join(actions) if len(actions) <= _ACTIONS_SHOWN_MAX else f"{len(actions)} actions"
    return (what or "all") + (f" in {','.join(collections)}" if collections else "")


def token_rows(tokens: Iterable[Mapping[str, Any]], now: float) -> list[Row]:
    """Return the rows of `token ls`."""
    return [
        {
            "ID": token["ID"],
            "Name": "(session)" if token["IsSession"] else token["Name"],
            "Account": token["Account"],
            "Scope": _scope(token),
            "CreatedAt": f"{human_duration(now - (parse_instant(token['CreatedAt']) or 0))} ago",
            "ExpiresAt": expiry_text((parse_instant(token["ExpiresAt"]) or 0) - now),
        }
        for token in tokens
    ]


def provider_rows(providers: Iterable[Mapping[str, Any]]) -> list[Row]:
    """Return the rows of `auth-provider ls`."""
    return [
        {"ID": provider["ID"], **{key: provider["Spec"][key] for key in ("Name", "Type", "URL")}}
        for provider in providers
    ]


def web_text(found: Mapping[str, Any]) -> str:
    """Describe the HTTPS port."""
    if not found["Enabled"]:
        return "The HTTPS port is disabled.\n"
    own = found["Certificate"]
    lines = [f"Port:         {found['Port']}"]
    lines += [f"Hosts:        {', '.join(found['Hosts'])}"] if found["Hosts"] else []
    issuer = own and f"for {', '.join(own['Hosts'])}, expires {own['ExpiresAt']}"
    lines += [f"Certificate:  {issuer or 'issued by the root CA of the swarm'}"]
    lines += [f"Fingerprint:  {found['Fingerprint']}"]
    if issued := found.get("HostCertificate"):
        state = issued["Error"] or f"expires {issued['ExpiresAt']}"
        lines += [f"For {issued['Host']}:", f" Certificate:  {issued['Issuer']}, {state}"]
        lines += [f" Fingerprint:  {found['HostFingerprint']}"]
    lines += ["Managers:"]
    for row in found["Managers"]:
        error = row["Error"] and f": {row['Error']}"
        lines += [f" {row['Name']}  {row['URL']}  {row['State']}{error}"]
        lines += [f"  Warning: {row['Warning']}"] if row.get("Warning") else []
    return "".join(f"{line}\n" for line in lines)

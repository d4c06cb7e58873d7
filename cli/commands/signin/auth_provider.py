"""The commands of `swarm auth-provider`: the OIDC and LDAP servers at which users sign in."""

from __future__ import annotations

from typing import Any

from cli.commands import common
from cli.connection.transport import Query, quoted
from cli.consent import with_consent
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from cli.signin.listings import PROVIDERS, provider_rows
from cli.signin.prompts import pem_in, secrets_from_stdin
from proto.access.signin import GOOGLE_ISSUER
from proto.parsing.units.durations import parse_seconds

_PATH = "/providers/v1"
_MEMBERS = {
    "URL": Flag("url", "string", "OIDC issuer, ldaps://HOST, or ldap://HOST for StartTLS"),
    "ValiditySeconds": Flag(
        "validity",
        "duration",
        'How long its answer about a user counts (default "1h")',
        parse=parse_seconds,
    ),
    "AllowedGroups": Flag("allow-group", "list", "Admit only members of this group", many=True),
    "UsernameField": Flag(
        "username-field",
        "string",
        "Claim or attribute with the user name (default preferred_username or uid)",
    ),
    "GroupsField": Flag(
        "groups-field", "string", "Claim or attribute with group names (default groups or cn)"
    ),
    "ClientID": Flag("client-id", "string", "OIDC: the client's ID"),
    "Scopes": Flag("scope", "list", "OIDC: scope to request (default profile, email)", many=True),
    "BindDN": Flag("bind-dn", "string", "LDAP: the account that searches (default anonymous)"),
    "UserBase": Flag("user-base", "string", "LDAP: base DN of users"),
    "UserFilter": Flag("user-filter", "string", 'LDAP: finds a user (default "(uid={username})")'),
    "GroupBase": Flag("group-base", "string", "LDAP: base DN of groups"),
    "GroupFilter": Flag("group-filter", "string", "LDAP: finds the groups of {dn} or {username}"),
}
_SETTINGS = (
    *_MEMBERS.values(),
    Flag("ca-file", "string", "Verify the provider with this CA (default: the system's)"),
    Flag("no-check", "", "Do not contact the provider"),
    Flag("secret-stdin", "", "Take the client secret or the bind password from stdin"),
)


def _given(flags: Flags) -> dict[str, Any]:
    """Return the settings that the flags name. An empty value restores a default."""
    body = {
        member: list(filter(None, flags[flag.name])) if flag.many else flags[flag.name]
        for member, flag in _MEMBERS.items()
        if flag.name in flags
    }
    if "ca-file" in flags:
        body["CA"] = flags["ca-file"] and pem_in(flags["ca-file"])
    if flags.is_on("secret-stdin"):
        body["Secret"] = secrets_from_stdin("secret")[0]
    elif body.get("BindDN") == "":
        body["Secret"] = ""
    return body


def _query(flags: Flags) -> Query:
    return {"check": "0" if flags.is_on("no-check") else None}


def _create(console: Console, flags: Flags, arguments: list[str]) -> None:
    body = _given(flags) | {"Name": arguments[0], "Type": flags.text("type")}
    console.line(console.engine.post(_PATH, body, query=_query(flags))["ID"])
    if body.get("URL") == GOOGLE_ISSUER and not body.get("AllowedGroups"):
        console.warn(
            "WARNING: unless the OAuth client is internal, everybody with a Google account can "
            f"sign in. Admit only your domain: swarm auth-provider update {arguments[0]} "
            "--username-field email --groups-field hd --allow-group DOMAIN"
        )


def _update(console: Console, flags: Flags, arguments: list[str]) -> None:
    console.engine.post(
        f"{_PATH}/{quoted(arguments[0])}/update", _given(flags), query=_query(flags)
    )
    console.line(arguments[0])


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    common.show(console, flags, PROVIDERS, provider_rows(console.engine.get(_PATH)))


def _inspect(console: Console, flags: Flags, arguments: list[str]) -> None:
    common.inspect_all(
        console, flags, arguments, lambda name: console.engine.get(f"{_PATH}/{quoted(name)}"), {}
    )


def _remove(console: Console, _flags: Flags, arguments: list[str]) -> None:
    def remove(name: str) -> None:
        console.engine.delete(f"{_PATH}/{quoted(name)}")
        console.line(name)

    common.each(arguments, remove)


_TYPE = Flag("type", "string", "oidc or ldap")
_SEVERAL = "PROVIDER [PROVIDER...]"
CREATE = with_consent(Spec(_create, (_TYPE, *_SETTINGS), "[OPTIONS] PROVIDER", least=1, most=1))
UPDATE = with_consent(Spec(_update, _SETTINGS, "[OPTIONS] PROVIDER", least=1, most=1))
LIST = Spec(_list, (common.FORMAT, common.QUIET_IDS), "[OPTIONS]")
INSPECT = Spec(_inspect, (common.INSPECT_FORMAT,), f"[OPTIONS] {_SEVERAL}", least=1, most=None)
REMOVE = Spec(_remove, (), _SEVERAL, least=1, most=None)

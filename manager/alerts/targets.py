"""The URLs of channels, and which of them a team may use. No error quotes a URL.

The leader connects from inside the cluster's network, and an option of an Apprise URL can name
another server or a file of the manager. So a team's URL must match an allowed target, and may
have only options that are known to do neither.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from manager.control.registry.targets import URL_CHARACTERS_MAX, check_allowed, parse_url
from proto.errors import DeniedError, InvalidError

WEBHOOK = "webhook"
TEAM_OPTIONS = ("from", "name", "to", "cc", "priority", "tags", "token", "channel")

_SCHEME = re.compile(r"([a-z0-9]{2,32})://([!-~]*)", re.ASCII | re.IGNORECASE)
_SERVER = re.compile(
    r"(?:[\w.~%:!$&*+=-]*@)?(?P<server>(?:[a-z0-9_.-]+|\[[0-9a-f:.]+\])(?::[0-9]{1,5})?)"
    r"(?:/[\w.~%:@#+=/-]*)?(?:\?.*)?",
    re.ASCII | re.IGNORECASE,
)
# These are what the services show their users. They reject our JSON, or accept and drop it.
# Source: `parse_native_url` of Apprise's plugins.
_CHAT_WEBHOOKS = {
    "slack": r"https://hooks\.slack\.com/",
    "discord": r"https://discord(app)?\.com/api/webhooks/",
    "gchat": r"https://chat\.googleapis\.com/v1/spaces/",
    "ntfys": r"https://ntfy\.sh/[\w-]+$",
    "workflows": r"https://[\w.-]+\.(logic\.azure\.(com|us|cn)|powerplatform\.(com|microsoft\.us))"
    r"(:443)?(/powerautomate/automations/direct(/cu/\d+)?)?"
    r"/workflows/[\w-]+/triggers/manual/paths/invoke/?\?",
}
_SERVICE_OPTIONS = {
    "mailto": ("mode",),
    "mailtos": ("mode",),
    "discord": ("thread", "thread_id"),
    "gchat": ("key", "threadKey"),
    "workflows": ("api-version", "sp", "sv", "sig"),
}


def _split_url(url: str) -> tuple[str, str]:
    match = _SCHEME.fullmatch(url) if len(url) <= URL_CHARACTERS_MAX else None
    if match is None:
        raise InvalidError(
            "invalid URL: use https://… for a webhook, or an Apprise URL such as slack://… or "
            f"mailtos://…, in ASCII, without spaces, with at most {URL_CHARACTERS_MAX} characters"
        )
    return match[1].lower(), match[2]


def classify_url(url: str) -> str:
    """Return `WEBHOOK`, or the scheme by which Apprise knows the service.

    Raises:
        InvalidError: the URL is malformed.
    """
    scheme, _ = _split_url(url)
    if scheme not in {"http", "https"}:
        return scheme
    parse_url(url)
    return next((kind for kind, start in _CHAT_WEBHOOKS.items() if re.match(start, url)), WEBHOOK)


def parse_target(text: str) -> str:
    """Return a target as it is stored: a webhook's URL, `SCHEME://` or `SCHEME://HOST[:PORT]`."""
    scheme, rest = _split_url(text)
    if scheme in {"http", "https"}:
        parse_url(text)
        return text
    server = rest.removesuffix("/")
    match = _SERVER.fullmatch(server)
    if server and (match is None or match["server"] != server):
        raise InvalidError(f"invalid target: use {scheme}:// or {scheme}://HOST[:PORT]")
    return f"{scheme}://{server.lower()}"


def check_team_url(url: str, targets: Iterable[str]) -> None:
    """Deny a URL that a team may not use."""
    kind, (scheme, rest), targets = classify_url(url), _split_url(url), tuple(targets)
    if kind != WEBHOOK:
        _check_options(rest.partition("?")[2], kind)
        match = _SERVER.fullmatch(rest)
        # ntfy://TOPIC is a topic of the public server, and not a host.
        has_host = match and (
            not kind.startswith("ntfy") or "/" in rest.partition("?")[0].strip("/")
        )
        server = match["server"].lower() if match and has_host else ""
        if f"{kind}://" in targets or f"{scheme}://{server}" in targets:
            return
    denial = DeniedError(
        f"this {kind} URL is not an allowed target of teams' channels: an administrator allows it "
        "with swarm alert allow TARGET"
    )
    if scheme not in {"http", "https"}:
        raise denial
    try:
        check_allowed(url, (row for row in targets if _split_url(row)[0] in {"http", "https"}))
    except DeniedError:
        raise denial from None


def _check_options(query: str, kind: str) -> None:
    allowed = (*TEAM_OPTIONS, *_SERVICE_OPTIONS.get(kind, ()))
    names = {option.partition("=")[0] for option in re.split("[&;?]", query) if option}
    if not names <= set(allowed):
        raise DeniedError(f"a team's channel may have only the URL options {', '.join(allowed)}")

"""Converts the middlewares of a router to the options of a route."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

import msgspec

from proto.errors import InvalidError
from proto.parsing.units.durations import read_seconds
from proto.routing.forwardauth import IDENTITY_PREFIXES, parse_auth_address
from proto.routing.routes import RATE_PERIODS, parse_network
from proto.text import whole_number
from stack.traefik.headers import convert_headers
from stack.traefik.labels import Labels, split_list

MIDDLEWARES_MAX = 100
"""How many a router may have, with those of its chains."""

# These neither decide who is admitted nor change where a request goes.
_DISPENSABLE = frozenset(
    ("buffering", "circuitbreaker", "contenttype", "errors", "inflightreq", "retry")
)


class Effects(msgspec.Struct):
    """What a router's middlewares amount to.

    Attributes:
        options: options of a route, by name; one name can have several words.
        stripped: the prefixes to remove from paths.
        problems: why the router cannot have a route.
        notes: what its route does differently.
    """

    options: dict[str, list[str]] = {}
    stripped: list[str] = []
    redirects_to_https: bool = False
    problems: list[str] = []
    notes: list[str] = []

    def set(self, name: str, *values: str) -> None:
        """Give an option its values.

        Raises:
            InvalidError: another middleware has set others.
        """
        words = [f"{name}={value}" if value else name for value in values]
        if self.options.setdefault(name, words) != words:
            raise InvalidError(f"an earlier middleware already sets {name}")


def effects_of(references: Iterable[str], labels: Labels) -> Effects:
    """Apply middlewares in their order."""
    effects, pending = Effects(), list(references)
    for _ in range(MIDDLEWARES_MAX):
        if not pending:
            return effects
        reference = pending.pop(0)
        try:
            name, kind, settings = _definition(reference, labels)
            if kind == "chain":
                pending[:0] = split_list(settings.get("middlewares", ""))
                lost: Iterable[str] = _others(settings, "middlewares", is_needed=True)
            else:
                lost = _apply(effects, name, kind, settings)
            effects.notes += [f"middleware {name}: {note}" for note in lost]
        except InvalidError as error:
            effects.problems.append(f"middleware {reference}: {error.message}")
    effects.problems.append("its chains of middlewares are circular or too long")
    return effects


def _definition(reference: str, labels: Labels) -> tuple[str, str, dict[str, str]]:
    found = labels.find("middlewares", reference)
    if not found:
        raise InvalidError("it is not defined in these files, and may restrict access")
    keys = {key: key.partition(".") for key in found[0].settings}
    kinds = {kind for kind, _, _ in keys.values()}
    if len(kinds) > 1 or any(other.settings != found[0].settings for other in found):
        raise InvalidError("it has conflicting definitions")
    settings = {rest: found[0].settings[key] for key, (_, _, rest) in keys.items() if rest}
    return found[0].name, kinds.pop(), settings


def _others(settings: Mapping[str, str], *known: str, is_needed: bool = False) -> list[str]:
    """Return a note for each setting that is not known; one that is needed is an error."""
    notes = [f"{key} has no equivalent" for key in sorted(settings.keys() - set(known))]
    if notes and is_needed:
        raise InvalidError(notes[0])
    return notes


def _apply(effects: Effects, name: str, kind: str, settings: Mapping[str, str]) -> list[str]:
    """Add one middleware, and return notes about it."""
    notes: list[str] = []
    match kind:
        case "ipallowlist" | "ipwhitelist":
            _others(settings, "sourcerange", is_needed=True)
            networks = split_list(settings.get("sourcerange", "")) or [""]
            effects.set("allow", *sorted(set(map(parse_network, networks))))
        case "basicauth":
            notes = _basic_auth(effects, name, settings)
        case "forwardauth":
            notes = _forward_auth(effects, settings)
        case "ratelimit":
            notes = _rate_limit(effects, settings)
        case "stripprefix" if not effects.stripped:
            effects.stripped = split_list(settings.get("prefixes", ""))
            notes = _others(settings, "prefixes")
        case "redirectscheme":
            notes = _redirect_scheme(effects, settings)
        case "headers":
            notes = _headers(effects, settings)
        case "compress":
            effects.set("compress", "")
            notes = _others(settings)
        case _ if kind in _DISPENSABLE:
            notes = [f"{kind} has no equivalent"]
        case _:
            raise InvalidError(f"{kind} has no equivalent")
    return notes


def _redirect_scheme(effects: Effects, settings: Mapping[str, str]) -> list[str]:
    if settings.get("scheme", "").lower() != "https":
        raise InvalidError("redirectscheme has an equivalent only with scheme=https")
    effects.redirects_to_https = True
    usual = ("port",) if settings.get("port") == "443" else ()
    return _others(settings, "scheme", "permanent", *usual)


def _basic_auth(effects: Effects, name: str, settings: Mapping[str, str]) -> list[str]:
    if "headerfield" in settings:
        raise InvalidError("headerfield has no equivalent, so clients could forge that header")
    secret = re.sub(r"[^a-z0-9_-]", "-", name) + "-users"
    effects.set("auth", secret)
    return [
        f"put its users into the secret {secret}, with hashes from htpasswd -nB",
        *_others(settings, "users", "usersfile"),
    ]


def _forward_auth(effects: Effects, settings: Mapping[str, str]) -> list[str]:
    url = re.fullmatch(r"http://(?:tasks\.)?([\w-]+)(:\d+)?(/.*)?", settings.get("address", ""))
    if url is None:
        raise InvalidError("forwardauth has an equivalent only for http://SERVICE:PORT/PATH")
    if effects.stripped:
        raise InvalidError("forward-auth would see the path before it is stripped")
    known = ("address", "authresponseheaders", "trustforwardheader", "maxresponsebodysize")
    _others(settings, *known, "addauthcookiestoresponse", is_needed=True)
    for header in split_list(settings.get("authresponseheaders", "").lower()):
        if not header.startswith(IDENTITY_PREFIXES) and header != "authorization":
            raise InvalidError(f"forward-auth does not set {header}, so clients could forge it")
    address = f"{url[1]}{url[2] or ':80'}{url[3] or ''}"
    service, port, _ = parse_auth_address(address)
    effects.set("forward-auth", address)
    return [
        f"check that {service} has a route to port {port}; in another stack it is STACK_{service}"
    ]


def _rate_limit(effects: Effects, settings: Mapping[str, str]) -> list[str]:
    average, period = whole_number(settings.get("average", "0")), settings.get("period", "1s")
    seconds = whole_number(period) or read_seconds(period)
    if average is None or not seconds or seconds < 0:
        raise InvalidError("its average or period is not valid")
    if not average:
        return []
    for unit, length in RATE_PERIODS.items():
        count = average * length / seconds
        if length >= seconds and count.is_integer():
            effects.set("rate", f"{count:.0f}/{unit}")
            return _others(settings, "average", "period")
    raise InvalidError("its rate is no whole number per second, minute or hour")


def _headers(effects: Effects, settings: Mapping[str, str]) -> list[str]:
    headers, notes = convert_headers(settings)
    # A response passes the middlewares backwards, so the first one has the last word.
    for header, option in headers.items():
        effects.options.setdefault(f"header {header}", [f"header={option}"])
    return notes

"""Converts one router to a candidate route for each alternative of its rule."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

import msgspec

from proto.errors import InvalidError
from proto.routing.routes import parse_routes
from proto.text import quoted, whole_number
from stack.loading.manifest import Manifest
from stack.traefik.entrypoints import HTTP, HTTPS, EntryPoint, StaticConfig
from stack.traefik.labels import Definition, Labels, is_true, split_list
from stack.traefik.middlewares import Effects, effects_of
from stack.traefik.rules import Match, parse_rule

_KNOWN = re.compile(
    r"rule|rulesyntax|entrypoints|middlewares|service|priority|tls|tls\.(certresolver|options)"
)
_DISPENSABLE = ("tls.domains", "observability.")
_ACCESS_OPTIONS = ("allow", "auth", "rate", "forward-auth")
_SERVER = "loadbalancer.server."


class Candidate(msgspec.Struct, frozen=True, kw_only=True):
    """A route that may be printed, or the reason why there is none.

    Attributes:
        service: the compose service that gets the route.
        text: the route, without the option `http`.
        guards: the options that restrict access, and whatever else might.
        is_secure: whether Traefik served it over HTTPS.
    """

    router: Definition
    match: Match
    service: str
    text: str
    priority: int
    guards: frozenset[str]
    is_secure: bool
    allows_http: bool
    problem: str
    notes: tuple[str, ...]

    @property
    def name(self) -> str:
        """The host and path."""
        return self.match.host + self.match.prefix.removesuffix("/")


def candidates_of(
    router: Definition, labels: Labels, static: StaticConfig, manifest: Manifest
) -> list[Candidate]:
    """Return nothing for a router that only redirects to HTTPS, as the proxy does by itself."""
    settings = router.settings
    names = split_list(settings.get("entrypoints", ""))
    entries = [static.entry_point(name) for name in names] or static.default_entry_points
    public = [entry for entry in entries if entry.scheme] if entries else [EntryPoint(HTTP)]
    references = [name for entry in public for name in entry.middlewares]
    effects = effects_of([*references, *split_list(settings.get("middlewares", ""))], labels)
    has_tls = is_true(settings.get("tls", "")) or any(key.startswith("tls.") for key in settings)
    is_secure = has_tls or any(entry.scheme == HTTPS for entry in public)
    is_plain = any(entry.scheme == HTTP and not entry.redirects for entry in public)
    if effects.redirects_to_https and not is_secure and names and public:
        return []
    if not public:
        effects.problems.append("its entry points are not known to be the public ports 80 and 443")
    _check_settings(settings, public, effects)
    owner, port = router.owner, ""
    try:
        owner, port = _backend(router, labels, manifest, effects)
    except InvalidError as error:
        effects.problems.append(error.message)
    guards = {word for name in _ACCESS_OPTIONS for word in effects.options.get(name, ())}
    guards.update(effects.problems)
    if settings.get("service") == "api@internal":  # Its restrictions protect Traefik's dashboard.
        guards.clear()
    rule, found = settings.get("rule", ""), []
    for match in parse_rule(rule) if rule else [Match(problem="it has no rule")]:
        text, problem = "", "; ".join(filter(None, (match.problem, *effects.problems)))
        if not problem:
            try:
                text = _route_text(match, port, effects)
            except InvalidError as error:
                problem = error.message
        found.append(
            Candidate(
                router=router,
                match=match,
                service=owner,
                text=text,
                priority=_priority(settings),
                guards=frozenset(guards),
                is_secure=is_secure,
                allows_http=is_plain and not has_tls and not effects.redirects_to_https,
                problem=problem,
                notes=tuple(effects.notes),
            )
        )
    return found


def _priority(settings: Mapping[str, str]) -> int:
    """Source: Traefik's manual, "Routers": by default, the longest rule wins."""
    text = settings.get("priority", "")
    number = whole_number(text.lstrip("+-"))
    if not number:
        return len(settings.get("rule", ""))
    return -number if text.startswith("-") else number


def _check_settings(
    settings: Mapping[str, str], entries: list[EntryPoint], effects: Effects
) -> None:
    if {settings.get("tls.options", ""), *(entry.tls_options for entry in entries)} - {""}:
        effects.problems.append(
            "tls.options has no equivalent, and may require client certificates"
        )
    for key in sorted(settings):
        if not _KNOWN.fullmatch(key):
            found = effects.notes if key.startswith(_DISPENSABLE) else effects.problems
            found.append(f"{key} has no equivalent")


def _backend(
    router: Definition, labels: Labels, manifest: Manifest, effects: Effects
) -> tuple[str, str]:
    """Return the compose service and its port, and add the options that they need."""
    if reference := router.settings.get("service"):
        found = labels.find("services", reference)
        found = [item for item in found if item.owner == router.owner] or found
        if not found:
            raise InvalidError(f"its service {reference} is not defined in these files")
    else:
        found = [d for d in labels.definitions if (d.kind, d.owner) == ("services", router.owner)]
    if len(found) > 1:
        raise InvalidError("several services fit it")
    owner, settings = (found[0].owner, found[0].settings) if found else (router.owner, {})
    _apply_service(settings, effects)
    service, networks = manifest["services"][owner], manifest.get("networks", {})
    if all(
        networks.get(name, {}).get("internal") for name in service.get("networks") or ["default"]
    ):
        effects.set("internal", "")
    return owner, settings.get(_SERVER + "port") or _only_port(service)


def _apply_service(settings: Mapping[str, str], effects: Effects) -> None:
    for key, value in sorted(settings.items()):
        if key == _SERVER + "scheme" and value in {"http", "h2c", "https"}:
            if value != "http":
                effects.set("protocol", value)
        elif key.startswith("loadbalancer.sticky"):
            is_detail = key.startswith("loadbalancer.sticky.cookie.")
            if is_detail:
                effects.notes.append(f"{key} has no equivalent")
            if is_detail or value.lower() != "false":
                effects.set("sticky", "")
        elif key in {_SERVER + "scheme", _SERVER + "url"} or not key.startswith("loadbalancer."):
            raise InvalidError(f"this {key} of its service has no equivalent")
        elif key != _SERVER + "port" and (key, value) != ("loadbalancer.passhostheader", "true"):
            effects.notes.append(f"{key} has no equivalent")


def _only_port(service: Mapping[str, Any]) -> str:
    ports = {str(port).removesuffix("/tcp") for port in service.get("expose", ())}
    ports |= {str(port["target"]) for port in service.get("ports", ())}
    if len(ports) != 1:
        raise InvalidError("its port is not known: add the label loadbalancer.server.port")
    return ports.pop()


def _route_text(match: Match, port: str, effects: Effects) -> str:
    if not match.host:
        raise InvalidError("a route needs a host")
    path = match.prefix.removesuffix("/")
    if re.search(r"[,:\s\ufeff]", path):
        raise InvalidError(f"a route cannot have the path {quoted(path)}")
    if whole_number(port) is None:
        raise InvalidError(f"its port {quoted(port)} is not a number")
    words = [word for _, words in sorted(effects.options.items()) for word in words]
    # Traefik removes the first prefix that a request has.
    stripped = [prefix for prefix in effects.stripped if match.overlaps(Match(prefix=prefix))]
    if stripped and stripped[0].removesuffix("/") != path:
        raise InvalidError("stripprefix has an equivalent only for the route's own path")
    if stripped and path:
        words.append("strip")
    text = ",".join([f"{match.host}{path}:{port}", *words])
    parse_routes(text)
    return text

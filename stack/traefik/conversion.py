"""Decides which candidates become routes.

Traefik gives a request to the matching router with the highest priority, and the proxy to the
route with the longest path. A route is withheld if that takes a request past a restriction.
"""

from __future__ import annotations

import re

import msgspec
from msgspec.structs import replace

from proto.routing.routes import ROUTE_LABEL, check_routes, read_routes
from stack.loading.manifest import Manifest
from stack.traefik.entrypoints import read_static_config
from stack.traefik.labels import read_labels
from stack.traefik.routers import Candidate, candidates_of


class Converted(msgspec.Struct):
    """The result for one compose service.

    Attributes:
        labels: the labels to add.
        missing: what got no route, and why.
        notes: what else has no equivalent, or is left to do.
    """

    labels: dict[str, str] = {}
    missing: list[str] = []
    notes: list[str] = []


def convert(manifest: Manifest) -> dict[str, Converted]:
    """Return the result for each service that has one.

    Raises:
        InvalidError: the routes of a service exceed a limit.
    """
    static = read_static_config(manifest)
    labels = read_labels(manifest, exposes_all=static.exposes_all)
    routers = [item for item in labels.definitions if item.kind == "routers"]
    candidates = [c for router in routers for c in candidates_of(router, labels, static, manifest)]
    candidates.sort(key=lambda candidate: (not candidate.is_secure, -candidate.priority))
    candidates = _without_bypasses(candidates)
    results = {name: Converted() for name in sorted(manifest["services"])}
    for owner, note in labels.notes:
        results[owner].notes.append(note)
    for candidate in candidates:
        result, router = results[candidate.service], f"router {candidate.router.name}"
        if problem := candidate.problem or _rivalry(candidate, candidates):
            where = f" for {candidate.name}" if candidate.match.host else ""
            result.missing.append(f"{router}{where}: {problem}")
            continue
        notes = (*candidate.notes, *_prefix_notes(candidate, candidates))
        result.notes += [f"{router}: {note}" for note in notes]
        same = _same_route(candidate, candidates)
        if candidate is same[0]:
            allows_http = any(c.allows_http and not _rivalry(c, candidates) for c in same)
            present = manifest["services"][candidate.service].get("deploy", {}).get("labels", {})
            _add_route(result, candidate, present, allows_http=allows_http)
    for result in results.values():
        check_routes(result.labels)
    return {name: result for name, result in results.items() if result != Converted()}


def _same_route(candidate: Candidate, candidates: list[Candidate]) -> list[Candidate]:
    """Return the usable candidates with this host and path; the first one gets the route."""
    return [other for other in candidates if other.name == candidate.name and not other.problem]


def _rivalry(candidate: Candidate, candidates: list[Candidate]) -> str:
    first = _same_route(candidate, candidates)[0]
    if (first.service, first.text) == (candidate.service, candidate.text):
        return ""
    return f"router {first.router.name} of service {first.router.owner} has the same host and path"


def _bypasses(route: Candidate, other: Candidate) -> bool:
    """Tell whether a route would admit requests to which another router's restrictions applied."""
    if other.guards <= route.guards or not route.match.overlaps(other.match):
        return False
    if not other.problem and len(other.name) > len(route.name):
        return False
    return other.priority >= route.priority or (other.is_secure and not route.is_secure)


def _without_bypasses(candidates: list[Candidate]) -> list[Candidate]:
    """Repeat until nothing changes, since a withheld route no longer protects its own path."""
    found, is_changed = list(candidates), True
    while is_changed:
        is_changed = False
        for i, route in enumerate(found):
            bypassed = (other for other in found if _bypasses(route, other))
            if not route.problem and (other := next(bypassed, None)):
                problem = f"it would admit requests that router {other.router.name} may restrict"
                found[i], is_changed = replace(route, problem=problem), True
    return found


def _prefix_notes(route: Candidate, candidates: list[Candidate]) -> list[str]:
    """Warn where matching whole segments, unlike Traefik, moves requests to a more open route."""
    prefix, notes = route.match.prefix, []
    for other in candidates:
        if len(other.name) >= len(route.name) or not other.match.overlaps(route.match):
            continue
        if prefix.endswith("/") and not other.guards <= route.guards:
            notes.append(
                f"WARNING: the route also serves {prefix[:-1]}, which router {other.router.name} "
                "restricted"
            )
        elif prefix[-1:] not in {"", "/"} and not (other.problem or route.guards <= other.guards):
            notes.append(
                f"WARNING: Traefik also restricted paths such as {prefix}.php and {prefix}2, "
                f"which now go to the route {other.name}"
            )
    return notes


def _add_route(
    result: Converted, candidate: Candidate, present: dict[str, str], *, allows_http: bool
) -> None:
    text = candidate.text + (",http" if allows_http else "")
    if any(route.name == candidate.name for route in read_routes(present)[0]):
        result.notes.append(f"it already has a route for {candidate.name}; compare it with {text}")
        return
    label = f"{ROUTE_LABEL}.{re.sub(r'[^a-z0-9_-]', '-', candidate.router.name)}"
    while label in present:
        label += "-traefik"
    result.labels[label] = f"{result.labels.get(label, '')} {text}".lstrip()

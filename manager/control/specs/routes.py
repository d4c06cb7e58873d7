"""Rejects changes that would leave a service with a route that is not served. Pure.

`manager.proxy.table` has the rules. A fault that a service already has blocks no other change of
it, so it can always be scaled or rolled.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from manager.access.caller import rights_in
from manager.certificates.supplied import read_supplied
from manager.proxy import domains
from manager.proxy.htpasswd import read_users
from manager.proxy.table import Claim, claims_of, conflict, content_of, fits_page, secret_of
from manager.store import View
from manager.store.git_sources import find_preview_of
from manager.store.services.route_files import find_route_file
from proto.access.collections import ROOT
from proto.errors import DeniedError, InvalidError, PreconditionError
from proto.ids import ServiceID
from proto.levels import FEATURE_LEVEL
from proto.objects import Config, File, Service, ServiceSpec, StackSource, ownership_of
from proto.parsing.names import NAMESPACE_LABEL
from proto.routing.routes import PAGE_BYTES_MAX, Route, read_routes, route_labels
from proto.text import quoted

_NO_ID = ServiceID("")
_SHARING = re.compile(r"[,\s]share-connections(?![^,\s=])")


def admit_routes(view: View, spec: ServiceSpec, former: ServiceSpec | None) -> None:
    """Check the routes of a spec that has its ownership, apart from conflicts.

    Raises:
        DeniedError: the caller may not route a host, or use a secret.
        InvalidError: a route is invalid.
        PreconditionError: a manager does not know one of its options yet.
    """
    if not route_labels(spec.labels):
        return
    _check_rights(view, spec, former)
    if view.feature_level < FEATURE_LEVEL and any(
        _SHARING.search(text) for text in route_labels(spec.labels).values()
    ):
        # An older leader would take the label for invalid, and drop its routes.
        raise PreconditionError(
            "the route option share-connections needs all managers upgraded: finish the upgrade "
            "first; swarm doctor lists the nodes that need it"
        )
    # Docker's client creates the services of a stack in any order.
    refuse_new_errors(view, spec, former, awaits_services=NAMESPACE_LABEL in spec.labels)
    _check_pages(view, spec, former)
    if problems := _certificate_problems(view, spec) - _certificate_problems(view, former):
        raise InvalidError(min(problems))


def refuse_new_errors(
    view: View, spec: ServiceSpec, former: ServiceSpec | None, *, awaits_services: bool = False
) -> None:
    """Reject a route that would not be served; with `awaits_services`, not for its `forward-auth`.

    Raises:
        InvalidError: the former spec did not have this error.
    """
    known = {(_name(claim), claim.error) for claim in _claims(view, former)}
    for claim in _claims(view, spec):
        is_waiting = awaits_services and claim.lacks_authenticator
        if claim.error and not is_waiting and (_name(claim), claim.error) not in known:
            prefix = f"route {claim.route.name}: " if claim.route else ""
            raise InvalidError(prefix + claim.error)


def refuse_conflicts(view: View, spec: ServiceSpec, former: ServiceSpec | None) -> None:
    """Reject a new route that another service has, unless they share it by weight.

    Raises:
        PreconditionError: the message names the other service if the caller may see it.
    """
    had = {(route.name, route.weight is None) for route in _routes(former)}
    served: dict[ServiceID, dict[str, Route]] = {}
    for route in _routes(spec):
        is_new = (route.name, route.weight is None) not in had
        for other in view.services.find("route", route.name) if is_new else ():
            if other.spec.name.lower() == spec.name.lower():
                continue
            if find_preview_of(view, other.spec) and not find_preview_of(view, spec):
                continue  # `finish_admission` stops the preview.
            if other.id not in served:
                claims = _claims(view, other.spec)
                served[other.id] = {
                    c.route.name: c.route for c in claims if c.route and not c.error
                }
            if conflict(route, [served[other.id].get(route.name)]):
                who = f"service {other.spec.name}" if view.shows(other) else "another service"
                raise PreconditionError(
                    f"route {route.name} is already used by {who}: to share it, add the option "
                    "weight=N"
                )


def list_route_files(view: View) -> Iterator[tuple[Service, Route, set[str]]]:
    """Yield each route with its service, and the IDs of the secrets and configs that it names."""
    for service in view.services.find("routed", True):
        for route in _routes(service.spec):
            found = (secret_of(view, service.spec, name) for name in route.options.secrets)
            files = (*found, _page(view, service.spec, route))
            yield service, route, {row.id for row in files if row}


def routes_using(view: View, file: File) -> Iterator[tuple[Service, Route]]:
    """Yield the routes whose options name a secret or config, with their services."""
    return ((service, route) for service, route, ids in list_route_files(view) if file.id in ids)


def check_page_file(view: View, file: File, data: bytes) -> None:
    """Reject a new content of a config that is a maintenance page.

    Raises:
        InvalidError: it is too large.
    """
    if isinstance(file, Config) and not fits_page(data) and any(routes_using(view, file)):
        raise InvalidError(_describe_large_page(file))


def _page(view: View, spec: ServiceSpec, route: Route) -> Config | None:
    name = route.options.maintenance_page
    return find_route_file(view, Config, spec, name) if name else None


def _describe_large_page(config: Config) -> str:
    return (
        f"config {config.spec.name} is too large for a maintenance page: the limit is "
        f"{PAGE_BYTES_MAX // 1024} KiB"
    )


def _check_pages(view: View, spec: ServiceSpec, former: ServiceSpec | None) -> None:
    had = {r.options.maintenance_page: _page(view, former, r) for r in _routes(former) if former}
    for route in _routes(spec):
        name, config = route.options.maintenance_page, _page(view, spec, route)
        if not name or (name in had and had[name] == config):
            continue
        if config is None or not view.shows(config):
            raise InvalidError(f"route {route.name}: config {quoted(name)} not found")
        rights_in(view).require("config.use", config.collection, f"config {quoted(name)}")
        if not fits_page(content_of(view, config.id)):
            raise InvalidError(f"route {route.name}: {_describe_large_page(config)}")


def check_password_file(view: View, file: File, data: bytes) -> None:
    """Reject a new content of a secret that would close a route with basic authentication.

    Raises:
        InvalidError: it is not an htpasswd file.
    """
    for service, route in routes_using(view, file):
        secret = secret_of(view, service.spec, route.options.auth) if route.options.auth else None
        if secret is not None and secret.id == file.id:
            try:
                read_users(data)
            except InvalidError as error:
                raise InvalidError(
                    f"secret {file.spec.name} has the passwords of a route: {error.message}"
                ) from None
            return


def check_certificate_file(view: View, file: File, data: bytes) -> None:
    """Reject a new content of a secret that has both the certificate and the key of a route.

    If these are in two secrets, they cannot fit while only one has been updated.

    Raises:
        InvalidError: it cannot be served.
    """
    for service, route in routes_using(view, file):
        names = {route.options.certificate, route.options.key or route.options.certificate}
        if all(secret_of(view, service.spec, name) == file for name in names):
            if problem := read_supplied(data, data).problem:
                raise InvalidError(
                    f"secret {file.spec.name} has the certificate of a route: {problem}"
                )
            return


def _certificate_problems(view: View, spec: ServiceSpec | None) -> set[str]:
    problems = set()
    for claim in _claims(view, spec):
        if claim.route and not claim.error and (name := claim.route.options.certificate):
            names = (name, claim.route.options.key or name)
            found = read_supplied(*(content_of(view, claim.secrets[name].id) for name in names))
            if problem := found.problem_for(claim.route.host):
                secrets = " and ".join(map(quoted, dict.fromkeys(names)))
                problems.add(f"route {claim.route.name}: secret {secrets}: {problem}")
    return problems


def _is_given_by_follow(view: View, spec: ServiceSpec, host: str) -> bool:
    """An administrator's `stack follow` gives free hosts, but can assign none to `/`."""
    source = view.table(StackSource).get(spec.labels.get(NAMESPACE_LABEL, ""))
    if source is None or source.account_id != rights_in(view).account_id:
        return False
    is_free = domains.assignment_of(view, host) is None
    return source.assigns_hosts and source.collection == ROOT and is_free


def _check_rights(view: View, spec: ServiceSpec, former: ServiceSpec | None) -> None:
    rights, collection = rights_in(view), ownership_of(spec.task).collection
    if rights.is_admin:
        return
    stays = former is not None and ownership_of(former.task).collection == collection
    had = {route.name: route for route in _routes(former)} if stays else {}
    for route in _routes(spec):
        before = had.get(route.name)
        is_allowed = before is not None or _is_given_by_follow(view, spec, route.host)
        if not is_allowed and (reason := domains.user_refusal(view, route.host, collection)):
            raise DeniedError(f"route {route.name}: {reason}")
        for name in route.options.secrets:
            secret = secret_of(view, spec, name)
            if (
                former
                and before
                and name in before.options.secrets
                and secret == secret_of(view, former, name)
            ):
                continue
            if secret is None or not view.shows(secret):
                raise InvalidError(f"route {route.name}: secret {quoted(name)} not found")
            rights.require("secret.use", secret.collection, f"secret {quoted(name)}")


def _routes(spec: ServiceSpec | None) -> tuple[Route, ...]:
    return () if spec is None else read_routes(spec.labels)[0]


def _claims(view: View, spec: ServiceSpec | None) -> list[Claim]:
    return [] if spec is None else claims_of(view, _NO_ID, spec)


def _name(claim: Claim) -> str:
    return claim.route.name if claim.route else ""

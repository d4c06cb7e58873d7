"""Refuses a secret variable that would break out of the user or password of a URL. Pure.

Nobody can look at the value, and encoding it would break one that is encoded already. What a
service has had before is let through, since some programs accept it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping

from manager.store import View
from proto.containers.embedded import find_embedded_secrets
from proto.containers.variables import PLACEHOLDER, parse_variables
from proto.errors import InvalidError
from proto.objects import ContainerSpec, Service, ServiceSpec, file_version_id

# Source: RFC 3986, section 3.2. Browsers and Node.js take a backslash for a slash.
_USER_INFO = re.compile(r"://([^/?#\s]*)@")
_DELIMITER = re.compile(rb"[/?#@\[\]\\\x00-\x1f]")


def _name_variable(placeholder: str) -> str:
    return placeholder.partition(":")[2].removesuffix("}")


def _list_places(container: ContainerSpec, names: Iterable[str]) -> Iterator[tuple[str, bool]]:
    """Yield each placeholder before the host of a URL, and whether a password follows it."""
    filled = set(names)
    texts = [entry for entry in container.env if entry.partition("=")[0] in filled]
    texts += (*container.command, *container.args)
    texts += container.healthcheck.test if container.healthcheck else ()
    for user_info in (found for text in texts for found in _USER_INFO.findall(text)):
        colon = PLACEHOLDER.sub(lambda found: "x" * len(found[0]), user_info).find(":")
        yield from ((found[0], found.start() < colon) for found in PLACEHOLDER.finditer(user_info))


def _find_breaking(
    view: View, spec: ServiceSpec, given: Mapping[str, bytes] = {}
) -> set[tuple[str, bytes]]:
    """Return such variables with their values; `given` replaces some, by name or secret's ID."""
    container = spec.task.container
    secrets = find_embedded_secrets(container)
    if not secrets:
        return set()
    variables, found = parse_variables(container.labels), set()
    for placeholder, is_user in set(_list_places(container, variables.env)):
        if secret := secrets.get(variables.files.get(placeholder, "")):
            name = _name_variable(placeholder)
            row = view.file_versions.get(file_version_id(secret.secret_id, secret.version))
            value = given.get(name) or given.get(secret.secret_id) or (row.data if row else b"")
            if _DELIMITER.search(value) or (is_user and b":" in value):
                found.add((name, value))
    return found


def check_urls(view: View, service: Service, given: Mapping[str, bytes] = {}) -> None:
    """Check a service before it is stored, or with other values for its secret variables.

    Raises:
        InvalidError: a value breaks a URL.
    """
    found = _find_breaking(view, service.spec, given)
    for row in view.spec_versions.find("service_id", service.id) if found else ():
        found -= _find_breaking(view, row.spec)
    if found:
        who = f"service {service.spec.name}" if view.shows(service) else "another service"
        names = ", ".join(sorted(name for name, _ in found))
        raise InvalidError(
            f"{who} has the secret variable {names} in the user or password of a URL, and its "
            "value would change the URL's meaning: choose one without newlines and : / ? # @ [ ] "
            "\\, as from `openssl rand -hex 24`, or percent-encode it in a second variable"
        )


def check_new_variables(view: View, stack: str, secrets: Mapping[str, str]) -> None:
    """Check new values of a stack's secret variables against its services; see `check_urls`."""
    given = {name: value.encode() for name, value in secrets.items()}
    for service in sorted(view.services.find("stack", stack), key=lambda row: row.spec.name):
        if view.shows(service):
            check_urls(view, service, given)

"""Finds new values of passwords that a database has read only at its first start. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from manager.control.consequences.change import Change
from manager.control.consequences.mounts import has_data
from manager.store import View
from proto.containers.variables import parse_variables
from proto.databases.detection import FIRST_START_PASSWORDS, is_database_mount
from proto.objects import ContainerSpec, Service, file_version_id
from proto.services.consequences import Consequence, Grade, Harm


def _read_secret(view: View, container: ContainerSpec, path: str) -> bytes | None:
    for secret in container.secrets:
        if path in {secret.file.name, f"/run/secrets/{secret.file.name}"}:
            row = view.file_versions.get(file_version_id(secret.secret_id, secret.version))
            return None if row is None else row.data
    return None


def _read_passwords(
    view: View, container: ContainerSpec, variables: Mapping[str, str] = {}
) -> dict[str, bytes]:
    """Return the passwords of a container, with other values for some secret variables."""
    env, found = dict(text.partition("=")[::2] for text in container.env), {}
    for key in FIRST_START_PASSWORDS:
        if key in env:
            found[key] = env[key].encode()
            for placeholder, path in parse_variables(container.labels).files.items():
                given = variables.get(placeholder.partition(":")[2].removesuffix("}"))
                value = given.encode() if given else _read_secret(view, container, path) or b""
                found[key] = found[key].replace(placeholder.encode(), value)
        elif data := _read_secret(view, container, env.get(f"{key}_FILE", "")):
            found[key] = data.rstrip(b"\n")
    return found


def _list_filled(view: View, service: Service) -> set[str]:
    container = service.spec.task.container
    mounts = (mount for mount in container.mounts if is_database_mount(container, mount))
    return {mount.source for mount in mounts if has_data(view, service, mount)}


def _describe(service: Service, key: str) -> str:
    return (
        f"service {service.spec.name}: {key} would change, but the database has read it only at "
        "its first start, so its clients would be locked out: keep the present value, or first "
        "change the password in the database"
    )


def find_changed_passwords(change: Change) -> Iterator[Consequence]:
    """Yield the passwords that change while the database keeps its data."""
    for old, new in change.list_updated():
        first, second = old.spec.task.container, new.spec.task.container
        had, has = _read_passwords(change.before, first), _read_passwords(change.after, second)
        keys = [key for key in had if has.get(key, had[key]) != had[key]]
        mounted = {mount.source for mount in second.mounts}
        for key in keys if keys and _list_filled(change.before, old) & mounted else ():
            is_named = change.deployment is None or change.is_rollback
            grade = Grade.QUESTION if is_named else Grade.REFUSAL
            if not is_named and _has_same_variable(first, second, key):
                grade = Grade.NOTICE  # It was checked when it was set.
            yield Consequence(Harm.CHANGE_PASSWORD, grade, _describe(new, key), new.spec.name)


def _has_same_variable(first: ContainerSpec, second: ContainerSpec, key: str) -> bool:
    """Tell whether two containers take a password from the same secret variable."""
    entries = ({text for text in c.env if text.startswith(f"{key}=")} for c in (first, second))
    return bool(set.intersection(*entries)) and key in parse_variables(second.labels).env


def find_replaced_secrets(
    view: View, stack: str, secrets: Mapping[str, str]
) -> Iterator[Consequence]:
    """Yield the passwords that new values of a stack's secret variables would change."""
    for service in sorted(view.services.find("stack", stack), key=lambda row: row.spec.name):
        container = service.spec.task.container
        had, has = _read_passwords(view, container), _read_passwords(view, container, secrets)
        for key in (key for key in had if has[key] != had[key]):
            if view.shows(service) and _list_filled(view, service):
                yield Consequence(Harm.CHANGE_PASSWORD, Grade.REFUSAL, _describe(service, key))

"""Finds new values of passwords that a database has read only at its first start. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from manager.control.consequences.change import Change
from manager.control.consequences.mounts import has_data
from manager.store import Transaction, View
from manager.store import database_passwords as passwords
from manager.store.database_passwords import read_passwords
from proto.containers.variables import parse_variables
from proto.databases.detection import is_database_mount
from proto.databases.passwords import VARIABLE
from proto.objects import ContainerSpec, Service
from proto.services.consequences import Consequence, Grade, Harm


def _list_filled(view: View, service: Service) -> set[str]:
    container = service.spec.task.container
    mounts = (mount for mount in container.mounts if is_database_mount(container, mount))
    return {mount.source for mount in mounts if has_data(view, service, mount)}


def _is_applied(view: View, service: Service, key: str) -> bool:
    return key == VARIABLE and passwords.can_set_password(view, service)


def _describe(view: View, service: Service, key: str) -> str:
    opening = f"service {service.spec.name}: {key} would change"
    if not _is_applied(view, service, key):
        return (
            f"{opening}, but the database has read it only at its first start, so its clients "
            "would be locked out: keep the present value, or first change the password in the "
            "database"
        )
    when = "" if passwords.list_serving(view, service) else " once that runs"
    return (
        f"{opening}: Swarm changes it in the database too{when}, which locks out the clients that "
        "keep the former one"
    )


def _list_changed(change: Change) -> Iterator[tuple[Service, Service, str]]:
    """Yield the passwords that change while the database keeps its data."""
    for old, new in change.list_updated():
        first, second = old.spec.task.container, new.spec.task.container
        had, has = read_passwords(change.before, first), read_passwords(change.after, second)
        keys = [key for key in had if has.get(key, had[key]) != had[key]]
        if keys and _list_filled(change.before, old) & {mount.source for mount in second.mounts}:
            yield from ((old, new, key) for key in keys)


def find_changed_passwords(change: Change) -> Iterator[Consequence]:
    """Yield the harm of those."""
    for old, new, key in _list_changed(change):
        is_named = change.deployment is None or change.is_rollback
        grade = Grade.QUESTION if is_named else Grade.REFUSAL
        containers = old.spec.task.container, new.spec.task.container
        if not is_named and _has_same_variable(*containers, key):
            grade = Grade.NOTICE  # It was checked when it was set.
        text = _describe(change.after, new, key)
        yield Consequence(Harm.CHANGE_PASSWORD, grade, text, new.spec.name)


def apply_passwords(change: Change, tx: Transaction) -> None:
    """Have PostgreSQL get those that it can."""
    for old, new, key in list(_list_changed(change)):
        if _is_applied(tx, new, key):
            passwords.begin_change(tx, old, new)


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
        had, has = read_passwords(view, container), read_passwords(view, container, secrets)
        for key in (key for key in had if has[key] != had[key]):
            if view.shows(service) and _list_filled(view, service):
                yield Consequence(
                    Harm.CHANGE_PASSWORD, Grade.REFUSAL, _describe(view, service, key)
                )

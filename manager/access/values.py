"""Hides the values of variables, and restores those whose placeholders are sent back. Pure.

A compose file puts variables into commands and health checks too, and the cluster cannot tell
where. So only the program of a command stays visible.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from manager.access.actions import READ_VALUES
from manager.access.places import stack_collections
from manager.access.rights import Rights
from manager.store import View
from proto.access.collections import ROOT
from proto.errors import InvalidError
from proto.objects import ContainerSpec, Service, ServiceSpec, ownership_of
from proto.text import printable

HIDDEN = "(hidden)"
_CHANGED = "(hidden, changed)"


def reads_spec(rights: Rights, spec: ServiceSpec) -> bool:
    """Tell whether a caller may see the values of a stored spec."""
    return rights.allows(READ_VALUES, ownership_of(spec.task).collection)


def reads_stack(rights: Rights, view: View, stack: str) -> bool:
    """Tell whether a caller may see the values in a stack's revisions and plans."""
    return rights.is_admin or all(
        rights.allows(READ_VALUES, path) for path in stack_collections(view, stack) or (ROOT,)
    )


def hide_env(env: Iterable[str]) -> tuple[str, ...]:
    """Hide the values of `NAME=value` entries."""
    return tuple(f"{entry.partition('=')[0]}={HIDDEN}" if "=" in entry else entry for entry in env)


def hide_words(words: Sequence[str], shown: int = 0) -> tuple[str, ...]:
    """Put one placeholder in place of all but the first `shown` words of a command."""
    return (*words[:shown], HIDDEN) if len(words) > shown else tuple(words)


def hide_spec(spec: ServiceSpec, former: ServiceSpec | None = None) -> ServiceSpec:
    """Return a spec without its values; those that differ from `former` get another placeholder."""
    container = spec.task.container
    old = container if former is None else former.task.container

    def hide(words: Sequence[str], had: Sequence[str], shown: int) -> tuple[str, ...]:
        is_changed = len(words) > shown < len(had) and words[shown:] != had[shown:]
        return (*words[:shown], _CHANGED) if is_changed else hide_words(words, shown)

    changed = set(container.env) - set(old.env)
    known = set(hide_env(old.env)) if changed else set()
    env = tuple(
        hidden.removesuffix(HIDDEN) + _CHANGED if entry in changed and hidden in known else hidden
        for entry, hidden in zip(container.env, hide_env(container.env), strict=True)
    )
    return _with_values(
        spec,
        env,
        hide(container.command, old.command, 1),
        hide(container.args, old.args, 0),
        hide(_get_test(container), _get_test(old), 1),
    )


def hide_service(service: Service) -> Service:
    """Return a service without the values of its present and previous spec."""
    previous = service.previous_spec and hide_spec(service.previous_spec)
    return replace(service, spec=hide_spec(service.spec), previous_spec=previous)


def restore_values(spec: ServiceSpec, former: ServiceSpec | None) -> ServiceSpec:
    """Give the placeholders in a new spec the values that the service has.

    Raises:
        InvalidError: a placeholder stands for no stored value.
    """
    container = spec.task.container
    old = ContainerSpec() if former is None else former.task.container
    words = (*container.command, *container.args, *_get_test(container))
    if HIDDEN not in words and not any(entry.endswith(HIDDEN) for entry in container.env):
        return spec
    stored = defaultdict[str, list[str]](list)
    for entry, hidden in zip(old.env, hide_env(old.env), strict=True):
        stored[hidden].append(entry)

    def refuse(what: str) -> InvalidError:
        return InvalidError(
            f"service {printable(spec.name, 100)}: {printable(what, 100)} has the placeholder "
            f"{HIDDEN}, but no stored value belongs to it: give the real one"
        )

    def restore_entry(entry: str) -> str:
        name, _, value = entry.partition("=")
        if value != HIDDEN:
            return entry
        if not stored[entry]:
            raise refuse(f"the variable {name}")
        return stored[entry].pop(0)

    def restore(what: str, new: tuple[str, ...], had: Sequence[str], shown: int) -> tuple[str, ...]:
        if HIDDEN not in new or new == had:
            return new
        if new != hide_words(had, shown):
            raise refuse(what)
        return tuple(had)

    return _with_values(
        spec,
        tuple(map(restore_entry, container.env)),
        restore("the entrypoint", container.command, old.command, 1),
        restore("the command", container.args, old.args, 0),
        restore("the health check", _get_test(container), _get_test(old), 1),
    )


def _get_test(container: ContainerSpec) -> tuple[str, ...]:
    return () if container.healthcheck is None else container.healthcheck.test


def _with_values(
    spec: ServiceSpec,
    env: tuple[str, ...],
    command: tuple[str, ...],
    args: tuple[str, ...],
    test: tuple[str, ...],
) -> ServiceSpec:
    check = spec.task.container.healthcheck
    check = None if check is None else replace(check, test=test)
    container = replace(spec.task.container, env=env, command=command, args=args, healthcheck=check)
    return replace(spec, task=replace(spec.task, container=container))

"""Hides the values of variables, and restores those whose placeholders are sent back. Pure.

A compose file puts variables into commands and health checks too, and the cluster cannot tell
where. So only the program of a command stays visible. Of the options of a volume's driver, those
that are named like a password are hidden.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from manager.access.actions import READ_VALUES
from manager.access.caller import rights_in
from manager.access.places import stack_collections
from manager.access.rights import Rights, denial
from manager.store import View
from proto.access.collections import API_ACCOUNT_LABEL, ROOT
from proto.errors import InvalidError
from proto.levels import FEATURE_LEVEL
from proto.objects import ContainerSpec, Mount, Service, ServiceSpec, ownership_of, with_ownership
from proto.text import printable, quoted
lazy from manager.access.servicelist import find_lacking_action

if TYPE_CHECKING:
    from manager.store.stacks.state import StackState

HIDDEN = "(hidden)"
_CHANGED = "(hidden, changed)"
_HIDDEN_NAME = "(?i)pass|secret|token"
_MOUNT_FIELD = r"([^,=]*)(=(?:,,|[^,])*)?"
"""A field of the option `o`. Two commas stand for one in a password; see mount.cifs(8)."""
_READING = (READ_VALUES, "stack.deploy", "service.create")


def reads_collection(view: View, rights: Rights, collection: str) -> bool:
    """Tell whether a caller may see a stack's variables. A client that deploys fills them in."""
    return any(rights.allows(action, collection) for action in _READING) or (
        _has_old_manager(view) and rights.allows("service.update", collection)
    )


def _has_old_manager(view: View) -> bool:
    """Such a leader would store the placeholders that come back."""
    return view.feature_level < FEATURE_LEVEL


def reads_spec(view: View, rights: Rights, spec: ServiceSpec, collection: str = "") -> bool:
    """Tell whether a caller may see the values of a stored spec, which may have moved since."""
    collection = collection or ownership_of(spec.task).collection
    if rights.allows(READ_VALUES, collection):
        return True
    return reads_collection(view, rights, collection) and (
        _has_old_manager(view) or not find_lacking_action(view, rights, spec.task)
    )


def reads_stack(view: View, rights: Rights, stack: str, *states: StackState) -> bool:
    """Tell whether a caller may see the values in some states of a stack."""
    specs = [spec for state in states for spec in state.services.values()]
    return rights.is_admin or all(
        reads_collection(view, rights, path)
        and all(reads_spec(view, rights, spec, path) for spec in specs)
        for path in stack_collections(view, stack) or (ROOT,)
    )


def show_spec(view: View, rights: Rights, spec: ServiceSpec, collection: str = "") -> ServiceSpec:
    """Return a stored spec as a caller may see it."""
    return spec if reads_spec(view, rights, spec, collection) else hide_spec(spec)


def show_service(view: View, rights: Rights, service: Service) -> Service:
    """Return a service as a caller may see it; the same object if nothing is hidden."""
    collection, previous = ownership_of(service.spec.task).collection, service.previous_spec
    spec = show_spec(view, rights, service.spec)
    shown = previous and show_spec(view, rights, previous, collection)
    if spec is service.spec and shown is previous:
        return service
    return replace(service, spec=spec, previous_spec=shown)


def hide_env(env: Iterable[str]) -> tuple[str, ...]:
    """Hide the values of `NAME=value` entries."""
    return tuple(f"{entry.partition('=')[0]}={HIDDEN}" if "=" in entry else entry for entry in env)


def hide_words(words: Sequence[str], shown: int = 0) -> tuple[str, ...]:
    """Put one placeholder in place of all but the first `shown` words of a command."""
    return (*words[:shown], HIDDEN) if len(words) > shown else tuple(words)


def hide_options(options: Mapping[str, str]) -> dict[str, str]:
    """Hide the passwords among the options of a volume's driver."""

    def hide_field(field: re.Match[str]) -> str:
        is_secret = field[2] and re.search(_HIDDEN_NAME, field[1])
        return f"{field[1]}={HIDDEN}" if is_secret else field[0]

    return {
        name: HIDDEN if re.search(_HIDDEN_NAME, name) else re.sub(_MOUNT_FIELD, hide_field, text)
        for name, text in options.items()
    }


def _hide_mount(mount: Mount) -> Mount:
    driver = mount.volume_driver
    if not driver.options:
        return mount
    return replace(mount, volume_driver=replace(driver, options=hide_options(driver.options)))


def _has_placeholder(mount: Mount) -> bool:
    return any(HIDDEN in text for text in mount.volume_driver.options.values())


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
        mounts=tuple(map(_hide_mount, container.mounts)),
    )


def restore_values(view: View, spec: ServiceSpec, former: ServiceSpec | None) -> ServiceSpec:
    """Give the placeholders in a new spec the values that the service has.

    Raises:
        InvalidError: a placeholder stands for no stored value.
        DeniedError: the change would let the view's caller see the values.
    """
    container = spec.task.container
    old = ContainerSpec() if former is None else former.task.container
    words = (*container.command, *container.args, *_get_test(container))
    is_in_env = any(entry.endswith(HIDDEN) for entry in container.env)
    if not (HIDDEN in words or is_in_env or any(map(_has_placeholder, container.mounts))):
        return spec
    _refuse_takeover(view, spec, former)
    stored = defaultdict[str, list[str]](list)
    for entry, hidden in zip(old.env, hide_env(old.env), strict=True):
        stored[hidden].append(entry)

    def restore_entry(entry: str) -> str:
        name, _, value = entry.partition("=")
        if value != HIDDEN:
            return entry
        if not stored[entry]:
            raise _refuse_placeholder(spec, f"the variable {name}")
        return stored[entry].pop(0)

    def restore(what: str, new: tuple[str, ...], had: Sequence[str], shown: int) -> tuple[str, ...]:
        if HIDDEN not in new or new == had:
            return new
        if new != hide_words(had, shown):
            raise _refuse_placeholder(spec, what)
        return tuple(had)

    return _with_values(
        spec,
        tuple(map(restore_entry, container.env)),
        restore("the entrypoint", container.command, old.command, 1),
        restore("the command", container.args, old.args, 0),
        restore("the health check", _get_test(container), _get_test(old), 1),
        mounts=tuple(_restore_mount(spec, mount, old.mounts) for mount in container.mounts),
    )


def _restore_mount(spec: ServiceSpec, mount: Mount, former: Iterable[Mount]) -> Mount:
    if not _has_placeholder(mount):
        return mount
    for had in former:
        # With any other option changed, the password could go to another server.
        if (had.source, _hide_mount(had).volume_driver) == (mount.source, mount.volume_driver):
            return replace(mount, volume_driver=had.volume_driver)
    raise _refuse_placeholder(spec, f"the mount at {mount.target}")


def _refuse_placeholder(spec: ServiceSpec, what: str) -> InvalidError:
    return InvalidError(
        f"service {printable(spec.name, 100)}: {printable(what, 100)} has the placeholder "
        f"{HIDDEN}, but no stored value belongs to it: give the real one"
    )


def _refuse_takeover(view: View, spec: ServiceSpec, former: ServiceSpec | None) -> None:
    """A user could otherwise drop what is beyond their rights, and so get to see the values."""
    rights = rights_in(view)
    if former is None or reads_spec(view, rights, former):
        return
    ownership = ownership_of(former.task)
    accounts = {row.task.container.labels.get(API_ACCOUNT_LABEL) for row in (spec, former)}
    if len(accounts) > 1:
        ownership = replace(ownership, api_account="")
    if reads_spec(view, rights, with_ownership(spec, ownership)):
        what = f"service {quoted(former.name)}: replace each {HIDDEN} with a value of your own"
        raise denial(rights.name, READ_VALUES, what)


def _get_test(container: ContainerSpec) -> tuple[str, ...]:
    return () if container.healthcheck is None else container.healthcheck.test


def _with_values(
    spec: ServiceSpec,
    env: tuple[str, ...],
    command: tuple[str, ...],
    args: tuple[str, ...],
    test: tuple[str, ...],
    *,
    mounts: tuple[Mount, ...],
) -> ServiceSpec:
    check = spec.task.container.healthcheck
    check = None if check is None else replace(check, test=test)
    container = replace(
        spec.task.container, env=env, command=command, args=args, healthcheck=check, mounts=mounts
    )
    return replace(spec, task=replace(spec.task, container=container))

"""The mechanism of the allow lists, and the list of the labels that begin with `swarm.`. Pure.

An allow list gives each field of a struct a rule. Whatever breaks a rule needs the permission
`host.access`. A field without a rule may only have its default, so a new field is safe until
somebody classifies it, and `unclassified` lets a test insist on that.
"""

from __future__ import annotations

import typing
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

import msgspec

from manager.access.actions import HOST_ACCESS
from manager.access.rights import Rights, denial
from proto.routing.routes import ROUTE_LABEL
from proto.services.choices import PRIORITY
from proto.text import printable

LABEL_PREFIX = "swarm."
_SHOWN_MAX = 5


class Only(NamedTuple):
    """Allows the default, and the values that pass `test`; `what` names the others in messages."""

    what: str
    test: Callable[[Any], bool] = lambda _value: False


class Nested(NamedTuple):
    """The field has structs, alone or in a tuple or mapping, whose own fields have rules."""


class Found(NamedTuple):
    """`find` yields a description of each part of the value that needs host access."""

    find: Callable[[Any], Iterable[str]]


class Anything(NamedTuple):
    """No value of the field reaches the node."""

    is_allowed: bool = True


Rule = Only | Nested | Found | Anything
Rules = Mapping[type, Mapping[str, Rule]]
ANY, NESTED = Anything(), Nested()


def allowed(names: str) -> dict[str, Rule]:
    """Return the rule `ANY` for each of some fields, whose names are separated by spaces."""
    return dict.fromkeys(names.split(), ANY)


class AllowList:
    """The rules for some structs."""

    def __init__(self, rules: Rules) -> None:
        """Take the rules of each struct, by the names of its fields."""
        self.rules = rules
        self._checked: dict[type, list[tuple[str, object, Rule]]] = {}

    def violations(self, value: object) -> list[str]:
        """Describe everything in a struct that needs host access, each thing once."""
        found: list[str] = []
        self._visit(value, found)
        return list(dict.fromkeys(found))

    def _visit(self, value: object, found: list[str]) -> None:
        if isinstance(value, tuple | Mapping):
            for item in value.values() if isinstance(value, Mapping) else value:
                self._visit(item, found)
            return
        for name, default, rule in self._checked_fields(type(value)):
            given = getattr(value, name)
            if given == default:
                continue
            if isinstance(rule, Nested):
                self._visit(given, found)
            elif isinstance(rule, Found):
                found += rule.find(given)
            elif isinstance(rule, Only) and not rule.test(given):
                found.append(rule.what)

    def _checked_fields(self, kind: type) -> list[tuple[str, object, Rule]]:
        checked = self._checked.get(kind)
        if checked is None:
            rules = self.rules.get(kind, {})
            checked = self._checked[kind] = [
                (field.name, _default_of(field), rule)
                for field in msgspec.structs.fields(kind)
                if not isinstance(rule := rules.get(field.name, Only(field.name)), Anything)
            ]
        return checked

    def unclassified(self, kind: type) -> list[str]:
        """Return the fields without a rule, also in nested structs, and rules without a field."""
        rules, fields = self.rules.get(kind, {}), msgspec.structs.fields(kind)
        names = {field.name for field in fields}
        found = [f"{kind.__name__}.{name}" for name in sorted(names ^ rules.keys())]
        for field in fields:
            if isinstance(rules.get(field.name), Nested):
                found += [
                    name for part in _structs_in(field.type) for name in self.unclassified(part)
                ]
        return found


def _default_of(field: msgspec.structs.FieldInfo) -> object:
    return field.default_factory() if callable(field.default_factory) else field.default


def _structs_in(annotation: object) -> Iterator[type]:
    if isinstance(annotation, type) and issubclass(annotation, msgspec.Struct):
        yield annotation
    for argument in typing.get_args(annotation):
        yield from _structs_in(argument)


def _words(*words: str) -> Callable[[str], bool]:
    return lambda value: value in words


LABELS: Mapping[str, Rule] = {
    **allowed(
        "swarm.accept swarm.api.account swarm.api.socket swarm.autoscale swarm.depends.on "
        "swarm.drain.delay "
        "swarm.drain.timeout swarm.endpoint.affinity swarm.file.signal swarm.file.update "
        "swarm.image.store swarm.ip swarm.ip6 swarm.job.deadline swarm.job.overlap "
        "swarm.job.schedule swarm.job.zone swarm.placement.strategy swarm.publish.address "
        "swarm.placement.home swarm.publish.addresses swarm.restart.default "
        "swarm.publish.source swarm.stopped swarm.update.canary swarm.update.steps "
        "swarm.update.timeout swarm.versions.kept swarm.volume.stay swarm.volume.writers "
        "swarm.archives swarm.archives.writable swarm.variables swarm.rebalance.auto swarm.run "
        "swarm.route swarm.update.max-error-rise swarm.update.on-push swarm.update.poll "
        "swarm.job.once swarm.volume.adopts swarm.volume.origin swarm.volumes.from "
        "swarm.project.source swarm.volumes.keep swarm.volume.copy "
        "swarm.backup.continuous swarm.build.arguments "
        # `backupcommands.py` has a further rule for the last three.
        "swarm.backup swarm.backup.keep swarm.backup.max-pause swarm.backup.method "
        "swarm.backup.schedule swarm.backup.dump swarm.backup.restore swarm.backup.check"
    ),
    "swarm.backup.include": Only("backups of bind mounts", _words("")),
    "swarm.backup.exclude": Only("leaving bind mounts out of backups", _words("")),
    "swarm.privileged": Only("privileged mode", _words("", "false")),
    "swarm.devices": Only("devices", _words("")),
    "swarm.gpus": Only("GPUs", _words("", "0")),
    "swarm.ipc": Only("the host's IPC namespace", _words("", "private")),
    "swarm.pid": Only("the host's PID namespace", _words("", "private")),
    "swarm.uts": Only("the host's UTS namespace", _words("", "private")),
    # With a higher priority, its tasks could preempt those of other collections.
    "swarm.priority": Only(
        f"a priority above {PRIORITY.default}",
        lambda value: PRIORITY.of({PRIORITY.label: value}) <= PRIORITY.default,
    ),
    **{
        label: Only(f"the label {label}, which is not for workloads")
        for label in (
            *("swarm.builder", "swarm.build.cache.v1", "swarm.drain.order", "swarm.volume.trash"),
            *("swarm.outage.wait", "swarm.preemption", "swarm.rebalance.joined", "swarm.worker."),
            *("swarm.trial.isolated", "swarm.public-address", "swarm.catalog"),
        )
    },
}
"""The rule for each label, or option of a network attachment, that begins with `swarm.`."""


def _describe_unknown(label: str) -> str:
    from proto.services.labelhints import find_hint  # noqa: PLC0415 -- only for mistakes

    shown = printable(label, 100)
    hint = find_hint(shown.removeprefix(LABEL_PREFIX), "service", has_prefix=True)
    return f"the unknown label {shown}{hint}"


def label_violations(labels: Mapping[str, str]) -> Iterator[str]:
    """Describe the labels that need host access; an unknown one with the prefix `swarm.` does."""
    for label, value in labels.items():
        if label.startswith(LABEL_PREFIX):
            known = ROUTE_LABEL if label.startswith(f"{ROUTE_LABEL}.") else label
            rule = LABELS.get(known) or Only(_describe_unknown(label))
            if isinstance(rule, Only) and not rule.test(value):
                yield rule.what


LABELLED = Found(label_violations)
"""The rule for a field with labels."""


def require_host_access(rights: Rights, collection: str, violations: list[str]) -> None:
    """Deny what an allow list has found, unless the caller has host access in the collection."""
    if violations and not rights.allows(HOST_ACCESS, collection):
        needs = ", ".join(violations[:_SHOWN_MAX])
        raise denial(rights.name, HOST_ACCESS, f"collection {collection}, needed for: {needs}")

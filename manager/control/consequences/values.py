"""Finds the stored values of a stack that a deployment replaces or empties. Pure.

Only the client knows where its variables have come from, so it says which of them do that.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from manager.control.consequences.change import Change
from manager.store.stacks.revisions import revisions_of
from proto.deployments.stacks import Substitution, is_password_name
from proto.objects import ContainerSpec, Service
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.consequences import Client, Consequence, Grade, Harm
from proto.text import printable

_TEXTS = {
    Substitution.SHELL: (
        "the shell or --env-file overrides the stack's variable {}: unset it there to use the "
        "stored one"
    ),
    Substitution.DOTENV: (
        ".env overrides the stack's variable {}: deploy with --env-file none to use the stored one"
    ),
    Substitution.SECRET: (
        "the shell or an env file overrides the stack's secret variable {}, and a spec that uses "
        "that value shows it: unset it there to use the stored one"
    ),
    Substitution.FILE: (
        "tasks get .env as a file, and it has its own value for the stack's variable {}: remove it "
        "there, or pass the file with env_file"
    ),
    Substitution.EMPTY: (
        "the variable {} is not set, but the last deployment had it: set it, also to nothing if "
        "that is meant, or remove it from the file"
    ),
    Substitution.DEFAULT: (
        "the variable {} is not set, but the last deployment had it: it gets its default"
    ),
}
_NEVER_SET = (
    "the variable {0} is not set, so a password would be empty: set it, or write ${{{0}:-}} if "
    "none is meant"
)
_ASKED = frozenset({Substitution.SHELL, Substitution.DEFAULT})


def find_replaced_variables(change: Change) -> Iterator[Consequence]:
    """Yield the variables that lose their value. One that was overridden last time is no news."""
    deployment = change.deployment
    if deployment is None or not deployment.substitutions:
        return
    last = next(iter(revisions_of(change.before, deployment.stack)), None)
    for name, kind in sorted(deployment.substitutions.items()):
        grade, text = Grade.QUESTION if kind in _ASKED else Grade.REFUSAL, _TEXTS[kind]
        if last is not None and last.substitutions.get(name) == kind:
            grade = Grade.NOTICE
        if kind is Substitution.EMPTY and (last is None or name not in last.variables):
            text = _NEVER_SET
            grade = grade if _changes_values(change) else Grade.NOTICE
        if grade > Grade.NOTICE or kind is not Substitution.SHELL:
            is_unset = kind in {Substitution.EMPTY, Substitution.DEFAULT}
            harm = Harm.UNSET_VARIABLE if is_unset else Harm.OVERRIDE_VARIABLE
            yield Consequence(harm, grade, text.format(printable(name, 100)))


def _changes_values(change: Change) -> bool:
    """Tell whether a variable may get anywhere where it was not before."""
    return any(
        old is None or old.spec.task.container != _with_image(new, old)
        for old, new in change.list_changed()
    )


def _with_image(new: Service, old: Service) -> ContainerSpec:
    return replace(new.spec.task.container, image=old.spec.task.container.image)


def find_empty_passwords(change: Change) -> Iterator[Consequence]:
    """Yield the passwords that `docker stack deploy` empties. It names no unset variables."""
    if change.consent.client is not Client.DOCKER or change.is_rollback:
        return
    for old, new in change.list_changed():
        if NAMESPACE_LABEL not in new.spec.labels:
            continue
        had = old.spec.task.container.env if old else ()
        for entry in new.spec.task.container.env:
            key, has_value, value = entry.partition("=")
            if has_value and not value and entry not in had and is_password_name(key):
                text = (
                    f"service {new.spec.name}: {printable(key, 100)} would be empty, as if its "
                    "variable were not set: set it, or remove it from the file"
                )
                yield Consequence(Harm.UNSET_VARIABLE, Grade.REFUSAL, text, new.spec.name)

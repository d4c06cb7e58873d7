"""Finds the stored values of a stack that a deployment replaces or empties. Pure.

Only the client knows where its variables have come from, so it says which of them do that.
"""

from __future__ import annotations

from collections.abc import Iterator

from manager.control.consequences.change import Change
from manager.store.stacks.revisions import revisions_of
from proto.deployments.stacks import Substitution
from proto.services.consequences import Consequence, Grade, Harm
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
    Substitution.EMPTY: (
        "the variable {} is not set, but the last deployment had it: set it, also to nothing if "
        "that is meant, or remove it from the file"
    ),
    Substitution.DEFAULT: (
        "the variable {} is not set, but the last deployment had it: it gets its default"
    ),
}
_RELIED_ON = frozenset({Substitution.SHELL, Substitution.DEFAULT})


def find_replaced_variables(change: Change) -> Iterator[Consequence]:
    """Yield the variables that lose their value. One that was overridden last time is no news."""
    deployment = change.deployment
    if deployment is None or not deployment.substitutions:
        return
    last = next(iter(revisions_of(change.before, deployment.stack)), None)
    for name, kind in sorted(deployment.substitutions.items()):
        grade, text = Grade.QUESTION if kind in _RELIED_ON else Grade.REFUSAL, _TEXTS[kind]
        if last is not None and last.substitutions.get(name) == kind:
            grade = Grade.NOTICE
        if grade > Grade.NOTICE or kind is not Substitution.SHELL:
            is_unset = kind in {Substitution.EMPTY, Substitution.DEFAULT}
            harm = Harm.UNSET_VARIABLE if is_unset else Harm.OVERRIDE_VARIABLE
            yield Consequence(harm, grade, text.format(printable(name, 100)))

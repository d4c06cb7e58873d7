"""The variables that are kept with a stack. Pure apart from the transaction.

They are found by the collection and the name, so a stack of the same name elsewhere gets none.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from manager.access.caller import caller_of, rights_in
from manager.access.places import checked_collection, find_former_collection, stack_collections
from manager.access.values import HIDDEN, reads_collection
from manager.control.admission import (
    check_deployment_place,
    knows_stack,
    note_use,
    require_on_stack,
)
from manager.control.deployments.request import Deployment, refuse
from manager.control.stacks.holders import require_service_rights, require_source_rights
from manager.store import Transaction, View
from manager.store.git_sources import get_source, list_previews
from manager.store.stacks.revisions import revisions_of
from proto.access.collections import ROOT, parse_collection
from proto.deployments.generated import generate_value
from proto.deployments.gitwire import VariablesChange, WireVariable
from proto.errors import InvalidError, NotFoundError, PreconditionError, ResourceExhaustedError
from proto.levels import FEATURE_LEVEL
from proto.objects import StackVariables, variables_id
from proto.services.consequences import Consent, Harm
from proto.text import printable
from proto.world import SecureRandom

VARIABLES_MAX = 500
VARIABLES_BYTES_MAX = 512 * 1024
"""The size of the names and values of one stack."""
STACKS_MAX = 5_000
"""How many stacks may have variables."""
STACKS_COLLECTION = "/Stacks"
"""An administrator's new stack from git gets a collection below this one."""

_NAME = re.compile(r"[_a-zA-Z][_a-zA-Z0-9]{0,254}")
_DEFERRED = frozenset({Harm.CHANGE_PASSWORD, Harm.UNSET_VARIABLE})
replace = msgspec.structs.replace


class KnownVariables(NamedTuple):
    """What a caller may know of a stack's variables.

    Attributes:
        secrets: the names of the secret ones.
        last_used: the names for which the last deployment had values, from any source.
    """

    collection: str = ""
    values: Mapping[str, str] = {}
    secrets: tuple[str, ...] = ()
    last_used: tuple[str, ...] = ()
    generated: tuple[str, ...] = ()


def get_variables(
    view: View, collection: str, stack: str, *, for_previews: bool = False
) -> StackVariables:
    """Return the stored variables, or a row without any."""
    row_id = variables_id(collection, stack, for_previews=for_previews)
    return view.table(StackVariables).get(row_id) or StackVariables(row_id, collection=collection)


def find_collection(view: View, stack: str) -> str:
    """Return the collection whose variables the caller's deployment gets; "" if it has none."""
    caller, rows = caller_of(view), view.table(StackVariables)
    if caller is not None and caller.requested:
        return parse_collection(caller.requested)
    rights, places = rights_in(view), stack_collections(view, stack)
    if not places:
        return find_former_collection(view, rights, stack) or rights.default_collection
    if places == (ROOT,):  # The stack may have followed git before.
        places = (ROOT, f"{STACKS_COLLECTION}/{stack}")
    return next((path for path in places if variables_id(path, stack) in rows), places[0])


def read_variables(view: View, stack: str, *, for_previews: bool = False) -> KnownVariables:
    """Return the variables of a stack; none if the caller may not see it."""
    collection = find_collection(view, stack) if knows_stack(view, stack) else ""
    if not collection or not rights_in(view).knows("stack", collection):
        return KnownVariables()
    values, secrets, generated = dict[str, str](), set[str](), list[str]()
    # A deployment into another collection takes the stack's variables along.
    present = stack_collections(view, stack)
    for path in (collection,) if collection in present else (*present, collection):
        row = get_variables(view, path, stack, for_previews=for_previews)
        is_shown = reads_collection(view, rights_in(view), path)
        values |= row.values if is_shown else dict.fromkeys(row.values, HIDDEN)
        secrets.update(row.secrets)
        generated += row.generated
    revisions = () if for_previews else revisions_of(view, stack)
    last_used = revisions[0].variables if revisions else ()
    return KnownVariables(collection, values, tuple(sorted(secrets)), last_used, tuple(generated))


def change_variables(
    tx: Transaction,
    stack: str,
    change: VariablesChange,
    *,
    for_previews: bool = False,
    is_repeat: bool = False,
    consent: Consent = Consent(),  # noqa: B008 -- frozen
) -> None:
    """Set and remove variables. They decide what runs, so that takes all of the stack's rights.

    Raises:
        SwarmError: a permission is missing, a name is invalid or unknown, or a limit is exceeded.
    """
    collection = _require_control(tx, stack)
    if any(variable.secret for variable in change.set):
        rights_in(tx).require("secret.create", collection)
    row = get_variables(tx, collection, stack, for_previews=for_previews)
    for name in () if is_repeat else change.remove:
        if name not in row.values and name not in row.secrets:
            _check_name(name)
            raise NotFoundError("variable", name, f"stack {stack} has no variable {name}")
    if not for_previews:
        _refuse_new_passwords(tx, stack, change, consent)
    note_use(tx, collection)
    tx.allow_parts()
    if tx.feature_level == FEATURE_LEVEL and not for_previews:
        row = replace(row, accepted=tuple(sorted({*row.accepted, *consent.accepted & _DEFERRED})))
    store_variables(tx, _apply(row, change))
    for preview in list_previews(tx, stack) if for_previews else ():
        store_variables(tx, _apply(get_variables(tx, preview.collection, preview.id), change))


def _require_control(view: View, stack: str) -> str:
    """Refuse a caller who could not deploy all of a stack, and return its variables' collection."""
    require_on_stack(view, stack, "stack.deploy")
    check_deployment_place(view, stack)
    place = find_collection(view, stack)
    collection = checked_collection(view, rights_in(view), place, "stack.deploy")
    require_service_rights(view, stack)
    if (source := get_source(view, stack)) is not None:
        require_source_rights(view, source)
    return collection


def generate_variables(tx: Transaction, deployment: Deployment, rng: SecureRandom) -> Deployment:
    """Store the variables of a deployment's recipes that the stack lacks, and name them in it."""
    if not deployment.recipes:
        return deployment
    place, rights = find_collection(tx, deployment.stack), rights_in(tx)
    row = get_variables(tx, place, deployment.stack)
    names = sorted(deployment.recipes.keys() - row.values.keys() - row.secrets.keys())
    if not names:
        return deployment
    if len(names) > VARIABLES_MAX:
        raise InvalidError(f"a stack can have {VARIABLES_MAX} variables")
    rights.require("secret.create", checked_collection(tx, rights, place, "stack.deploy"))
    values = {name: generate_value(deployment.recipes[name], rng) for name in names}
    made = [WireVariable(name=name, value=value, secret=True) for name, value in values.items()]
    row = _apply(row, VariablesChange(set=made))
    note_use(tx, place)
    tx.allow_parts()
    store_variables(tx, replace(row, generated=(*row.generated, *names)))
    return replace(deployment, generated=tuple(names))


def read_generated(view: View, stack: str, name: str) -> str:
    """Return a value that no person has chosen, to a caller whose deployment could print it.

    Raises:
        SwarmError: a permission is missing, or the stack has no such generated variable.
    """
    collection = _require_control(view, stack)
    rights_in(view).require("secret.use", collection)
    row = get_variables(view, collection, stack)
    _check_name(name)
    if name not in row.generated:
        raise NotFoundError("variable", name, f"stack {stack} has no generated variable {name}")
    return row.secrets[name]


def _refuse_new_passwords(
    view: View, stack: str, change: VariablesChange, consent: Consent
) -> None:
    """Nobody can read a secret variable, so its value could not be set again afterwards."""
    if secrets := {variable.name: variable.value for variable in change.set if variable.secret}:
        from manager.control.consequences import check, passwords  # noqa: PLC0415 -- only then
        from manager.control.specs.urls import check_new_variables  # noqa: PLC0415 -- only then

        check_new_variables(view, stack, secrets)
        found = passwords.find_replaced_secrets(view, stack, secrets)
        if obstacles := [row for row in found if check.is_obstacle(view, consent, row)]:
            raise check.describe_refusal(f"stack {stack}", obstacles)


def _check_name(name: str) -> None:
    if not _NAME.fullmatch(name):  # It is not quoted, since it may be a misplaced password.
        raise InvalidError(
            "invalid variable name: use up to 255 letters, digits and '_', and no digit first"
        )


def _apply(row: StackVariables, change: VariablesChange) -> StackVariables:
    values, secrets = dict(row.values), dict(row.secrets)
    for name in change.remove:
        values.pop(name, None)
        secrets.pop(name, None)
    for variable in change.set:
        _check_name(variable.name)
        if variable.value == HIDDEN:
            if variable.secret or variable.name not in values:
                raise InvalidError(
                    f"the variable {variable.name} has the placeholder {HIDDEN}: give its value"
                )
            continue
        if variable.secret and not variable.value:
            raise InvalidError(f"the secret variable {variable.name} is empty")
        if not variable.secret and variable.name in secrets:
            raise InvalidError(
                f"the variable {variable.name} is secret: set it as a secret, or remove it first"
            )
        values.pop(variable.name, None)
        (secrets if variable.secret else values)[variable.name] = variable.value
    both = values | secrets
    size = sum(len(f"{name}{value}".encode()) for name, value in both.items())
    if len(both) > VARIABLES_MAX or size > VARIABLES_BYTES_MAX:
        raise InvalidError(
            f"a stack can have {VARIABLES_MAX} variables, with {VARIABLES_BYTES_MAX // 1024} KiB "
            "in all"
        )
    changed = {*change.remove, *(variable.name for variable in change.set)}
    generated = tuple(name for name in row.generated if name not in changed)
    return replace(row, values=values, secrets=secrets, generated=generated)


def store_variables(tx: Transaction, row: StackVariables) -> None:
    """Store a row of `get_variables`; one without variables is deleted."""
    rows = tx.table(StackVariables)
    if not (row.values or row.secrets or row.accepted):
        if row.id in rows:
            tx.delete(StackVariables, row.id)
    elif row.id in rows:
        tx.update(row)
    elif len(rows) >= STACKS_MAX:
        raise ResourceExhaustedError(f"{STACKS_MAX} stacks have variables, which is the limit")
    else:
        tx.create(row)


def move_variables(tx: Transaction, stack: str, source: str, target: str) -> bool:
    """Add a stack's variables in one collection to those in another; tell whether it had any.

    Raises:
        SwarmError: the caller may not use them, or the target has other values for them.
    """
    has_moved = False
    for for_previews in (False, True):
        old = get_variables(tx, source, stack, for_previews=for_previews)
        new = get_variables(tx, target, stack, for_previews=for_previews)
        if not old.version:
            continue
        rights_in(tx).require("secret.use" if old.secrets else "stack.deploy", source)
        for name in sorted({*old.values, *old.secrets} & {*new.values, *new.secrets}):
            if any(a.get(name) != b.get(name) for a, b in _pair_kinds(old, new)):
                raise PreconditionError(
                    f"stack {stack} has the variable {name} in both {source} and {target}: remove "
                    "one with swarm stack env rm --collection"
                )
        tx.allow_parts()
        tx.delete(StackVariables, old.id)
        values, secrets = ({**a, **b} for a, b in _pair_kinds(old, new))
        generated = tuple(dict.fromkeys((*new.generated, *old.generated)))
        accepted = tuple(sorted({*new.accepted, *old.accepted}))
        new = replace(new, values=values, secrets=secrets, generated=generated, accepted=accepted)
        store_variables(tx, new)
        has_moved = True
    return has_moved


def _pair_kinds(
    old: StackVariables, new: StackVariables
) -> tuple[tuple[Mapping[str, str], Mapping[str, str]], ...]:
    return (old.values, new.values), (old.secrets, new.secrets)


def take_consent(tx: Transaction, deployment: Deployment) -> Consent:
    """Return a deployment's consent, with what was accepted when the variables were changed."""
    if deployment.restores or not len(tx.table(StackVariables)):
        return deployment.consent
    row = get_variables(tx, find_collection(tx, deployment.stack), deployment.stack)
    if row.accepted:
        store_variables(tx, replace(row, accepted=()))
    return deployment.consent.add(map(Harm, row.accepted))


def fill_secrets(view: View, deployment: Deployment) -> Deployment:
    """Give secrets the values of the secret variables that they name.

    Raises:
        DeniedError: the caller may not use the secrets of the variables' collection.
        InvalidError: there is no such variable.
    """
    wanted, stack = deployment.secret_variables, deployment.stack
    if not wanted:
        return deployment
    collection = find_collection(view, stack)
    rights_in(view).require("secret.use", collection or ROOT)
    values = get_variables(view, collection, stack).secrets
    problems = [
        f"secret {printable(name, 100)}: the stack has no secret variable "
        f"{printable(variable, 100)} in collection {collection}"
        for name, variable in sorted(wanted.items())
        if variable not in values
    ]
    refuse(stack, problems)
    secrets = tuple(
        replace(spec, data=values[wanted[spec.name]].encode()) if spec.name in wanted else spec
        for spec in deployment.secrets
    )
    return replace(deployment, secrets=secrets)

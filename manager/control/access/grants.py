"""Creates, changes and removes roles and grants in a transaction. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase

import msgspec

from manager.access.actions import ADMIN_ONLY, BUILT_IN_ROLES, GRANTABLE, OPEN, SELF_SERVICE
from manager.access.caller import rights_in
from manager.access.places import checked_collection
from manager.access.resolve import actions_of
from manager.access.rights import denial
from manager.control.access.lookup import find_grant, find_role, find_subject, refuse_full
from manager.control.admission import note_use
from manager.store import Transaction, View
from proto.access.collections import parse_collection
from proto.access.subjects import GRANTS_MAX, ROLES_MAX, check_description, check_subject_name
from proto.errors import ConflictError, InvalidError, NameConflictError, PreconditionError
from proto.objects import Grant, Role
from proto.text import did_you_mean, quoted

replace = msgspec.structs.replace
_PATTERN_CHARACTERS_MAX = 64


def actions_named(patterns: Iterable[str]) -> set[str]:
    """Return the actions that names such as `service.update` or `service.*` stand for.

    Raises:
        InvalidError: one matches no action that a role can have.
    """
    actions: set[str] = set()
    for pattern in set(patterns):
        found = {pattern} & (GRANTABLE | OPEN)
        if "*" in pattern and len(pattern) <= _PATTERN_CHARACTERS_MAX:
            found = {action for action in GRANTABLE if fnmatchcase(action, pattern)}
        if pattern in ADMIN_ONLY | SELF_SERVICE:
            who = "administrators have" if pattern in ADMIN_ONLY else "each user has for themselves"
            raise InvalidError(f"no role can have the action {pattern}, which only {who}")
        if not found:
            hint = did_you_mean(pattern[:_PATTERN_CHARACTERS_MAX], sorted(GRANTABLE))
            raise InvalidError(f"unknown action {quoted(pattern)}: see swarm role actions{hint}")
        actions |= found
    return actions


def create_role(
    tx: Transaction, role_id: str, name: str, description: str, patterns: Sequence[str]
) -> None:
    """Store a new role, unless an earlier attempt with this ID has."""
    if role_id in tx.roles:
        return
    check_subject_name("role", name)
    check_description(description)
    if name.lower() in BUILT_IN_ROLES:
        raise NameConflictError("role", name)
    refuse_full(tx.roles, ROLES_MAX, "roles")
    tx.create(
        Role(id=role_id, name=name, description=description, actions=_some(actions_named(patterns)))
    )


def _some(actions: set[str]) -> tuple[str, ...]:
    if not actions:
        raise InvalidError("a role needs at least one action: see swarm role actions")
    return tuple(sorted(actions))


def _custom_role(view: View, reference: str) -> Role:
    role = find_role(view, reference)
    if role.id in BUILT_IN_ROLES:
        raise PreconditionError(f"role {role.name} is built in: create a role of your own")
    return role


def update_role(
    tx: Transaction,
    reference: str,
    description: str | None,
    *,
    added: Sequence[str],
    removed: Sequence[str],
) -> None:
    """Change a custom role, for all grants that have it."""
    role = _custom_role(tx, reference)
    check_description(description or "")
    actions = _some({*role.actions, *actions_named(added)} - actions_named(removed))
    description = role.description if description is None else description
    tx.update(replace(role, actions=actions, description=description))


def remove_role(tx: Transaction, reference: str) -> None:
    """Remove a custom role that no grant has."""
    role = _custom_role(tx, reference)
    if count := tx.grants.count("role_id", role.id):
        raise PreconditionError(
            f"role {role.name} is in use by {count} grants: see swarm grant ls --role {role.name}"
        )
    tx.delete(Role, role.id)


def create_grant(tx: Transaction, grant_id: str, subject: str, role: str, collection: str) -> None:
    """Store a new grant, unless an earlier attempt with this ID has."""
    if grant_id in tx.grants:
        return
    path = checked_collection(tx, rights_in(tx), parse_collection(collection), "grant.create")
    role_id = find_role(tx, role).id
    _require_role(tx, role_id, path)
    subject_id = find_subject(tx, subject).id
    for other in tx.grants.find("subject_id", subject_id):
        if (other.role_id, other.collection) == (role_id, path):
            raise ConflictError(f"this grant already exists as {other.id}")
    refuse_full(tx.grants, GRANTS_MAX, "grants")
    note_use(tx, path)
    tx.create(Grant(id=grant_id, subject_id=subject_id, role_id=role_id, collection=path))


def remove_grant(tx: Transaction, reference: str) -> None:
    """Remove a grant; that takes the rights that giving it would."""
    grant = find_grant(tx, reference)
    rights_in(tx).require("grant.remove", grant.collection)
    _require_role(tx, grant.role_id, grant.collection)
    tx.delete(Grant, grant.id)


def _require_role(view: View, role_id: str, collection: str) -> None:
    rights = rights_in(view)
    if lacking := rights.lacking(actions_of(view, role_id), collection):
        where = f"collection {collection}: nobody can grant or revoke more than they hold"
        raise denial(rights.name, min(lacking), where)

"""Explains a decision, for `swarm access check`. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.access.actions import ADMIN_ONLY, OPEN, RESTRICTED_ACTIONS, SELF_SERVICE
from manager.access.places import own_collection
from manager.access.resolve import actions_of, grants_of, rights_of_account, role_of
from manager.store import View
from proto.access.collections import is_within
from proto.objects import Account, Grant


def explain(view: View, account: Account, action: str, collection: str) -> tuple[bool, list[str]]:
    """Return whether an account has an action on a collection, and the reasons."""
    rights, name = rights_of_account(view, account), account.name
    if account.is_disabled:
        return False, [f"{name} is disabled"]
    if rights.is_admin:
        return True, [f"{name} is an administrator"]
    if action in OPEN:
        return True, [f"every account has {action}"]
    if action in SELF_SERVICE:
        return rights.is_self_service, [f"users have {action} for their own credentials only"]
    if action in ADMIN_ONLY:
        return False, [f"only administrators have {action}"]
    reasons = list(_sources(view, account, action, collection))
    if action in rights.exact.get(collection, ()):
        reasons.append(f"{name} has the role scheduler on the nodes in {collection} by default")
    if not rights.allows(action, collection):
        reasons.append(f"no grant gives {name} {action} on {collection} or a collection above it")
    return rights.allows(action, collection), reasons


def _sources(view: View, account: Account, action: str, collection: str) -> Iterator[str]:
    """Describe the grants that give the action; if none does, the others on the collection."""
    own = own_collection(account)
    grants = [row for row in grants_of(view, account.id) if is_within(collection, row.collection)]
    giving = [row for row in grants if action in actions_of(view, row.role_id)]
    is_own = bool(own) and is_within(collection, own)
    is_own_enough = is_own and action in RESTRICTED_ACTIONS
    lacks = "" if giving or is_own_enough else f", which lacks {action}"
    for grant in sorted(grants if lacks else giving, key=lambda row: (row.collection, row.id)):
        yield _described(view, grant) + lacks
    if is_own_enough or (is_own and lacks):
        yield f"{account.name} has the role restricted-control on their collection {own}{lacks}"


def _described(view: View, grant: Grant) -> str:
    subject = view.accounts.get(grant.subject_id) or view.groups.get(grant.subject_id)
    role = role_of(view, grant.role_id)
    assert subject is not None
    assert role is not None
    return f"grant {grant.id} gives {subject.name} the role {role.name} on {grant.collection}"

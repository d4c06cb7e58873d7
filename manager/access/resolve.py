"""Computes the rights of an account from the cluster's state, and checks its credential. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from manager.access.actions import (
    BUILT_IN_ROLES,
    GRANTABLE,
    RESTRICTED_ACTIONS,
    SCHEDULER_ACTIONS,
)
from manager.access.places import default_node_collections, own_collection
from manager.access.rights import Rights
from manager.store import View
from manager.store.git_sources import CREDENTIAL_KIND, find_git_account
from proto.access.collections import ROOT, is_within, is_within_any
from proto.errors import DeniedError
from proto.objects import Account, ApiToken, Grant, Role, ownership_of, spec_version_id
from proto.states import TaskState

CACHED_MAX = 4096
"""For how many credentials the rights are remembered."""

_WORKLOAD_ACTIONS = frozenset({"service.create", "service.update", "container.create"})
_BUILT_IN_ACTIONS = {name: frozenset(role.actions) for name, role in BUILT_IN_ROLES.items()}


class Narrowing(NamedTuple):
    """The only actions and subtrees that a token allows; () means all."""

    actions: tuple[str, ...] = ()
    collections: tuple[str, ...] = ()


def role_of(view: View, role_id: str) -> Role | None:
    """Return a built-in or custom role by its ID."""
    return BUILT_IN_ROLES.get(role_id) or view.roles.get(role_id)


def actions_of(view: View, role_id: str) -> frozenset[str]:
    """Return the actions of a role."""
    if role_id in _BUILT_IN_ACTIONS:
        return _BUILT_IN_ACTIONS[role_id]
    role = view.roles.get(role_id)
    return frozenset(() if role is None else role.actions) & GRANTABLE


def subjects_of(view: View, account_id: str) -> set[str]:
    """Return the IDs of an account, of its teams, and of its organizations."""
    subjects = {account_id}
    for membership in view.memberships.find("account_id", account_id):
        group = view.groups.get(membership.group_id)
        if group is not None:
            subjects |= {group.id, group.organization_id or group.id}
    return subjects


def grants_of(view: View, account_id: str) -> Iterator[Grant]:
    """Yield the grants that apply to an account."""
    for subject_id in sorted(subjects_of(view, account_id)):
        yield from view.grants.find("subject_id", subject_id)


def rights_of_account(
    view: View,
    account: Account,
    narrowing: Narrowing | None = None,
    *,
    is_task: bool = False,
    is_token: bool = False,
) -> Rights:
    """Return the rights of an account, or of its narrowed token, or of a task that has it."""
    own = own_collection(account)
    is_self_service = narrowing is None and not is_task and not account.is_service
    if account.is_admin and narrowing is None:
        return Rights(
            account_id=account.id,
            name=account.name,
            is_admin=True,
            is_self_service=is_self_service,
            default_collection=account.default_collection or ROOT,
        )
    granted = [
        (grant.collection, actions_of(view, grant.role_id)) for grant in grants_of(view, account.id)
    ]
    granted += [(own, RESTRICTED_ACTIONS)] if own else []
    granted += [(ROOT, GRANTABLE)] if account.is_admin else []
    # A service account that only reads has no reason to see nodes.
    has_default_nodes = not account.is_service or any(
        not _WORKLOAD_ACTIONS.isdisjoint(actions) for _, actions in granted
    )
    default_actions = SCHEDULER_ACTIONS
    if narrowing is not None:
        granted = list(_narrowed(granted, narrowing))
        # A token for one collection still needs nodes for what it deploys there.
        if narrowing.actions and _WORKLOAD_ACTIONS.isdisjoint(narrowing.actions):
            default_actions &= frozenset(narrowing.actions)
    nodes = default_node_collections(view) if has_default_nodes else ()
    return Rights(
        account_id=account.id,
        name=account.name,
        subjects=frozenset(subjects_of(view, account.id)),
        is_self_service=is_self_service,
        default_collection=_default_collection(account, own, narrowing),
        # A certificate has all rights of its account, so a narrowed token gets none.
        may_certify=account.is_service and is_token and narrowing is None,
        inherited=_merged(granted),
        exact=dict.fromkeys(nodes, default_actions),
        has_default_nodes=has_default_nodes and default_actions == SCHEDULER_ACTIONS,
    )


def _default_collection(account: Account, own: str, narrowing: Narrowing | None) -> str:
    default = account.default_collection or (ROOT if account.is_admin else own)
    subtrees = () if narrowing is None else narrowing.collections
    if len(subtrees) == 1 and not (default and is_within_any(default, subtrees)):
        return subtrees[0]
    return default


def _narrowed(
    granted: Iterable[tuple[str, frozenset[str]]], narrowing: Narrowing
) -> Iterator[tuple[str, frozenset[str]]]:
    for path, actions in granted:
        kept = actions.intersection(narrowing.actions) if narrowing.actions else actions
        for subtree in narrowing.collections or (ROOT,):
            if is_within(path, subtree):
                yield path, kept
            elif is_within(subtree, path):
                yield subtree, kept


def _merged(granted: Iterable[tuple[str, frozenset[str]]]) -> Mapping[str, frozenset[str]]:
    merged: dict[str, frozenset[str]] = {}
    for path, actions in granted:
        known = merged.get(path)
        if known is None or known <= actions:
            merged[path] = actions
        elif not actions <= known:
            merged[path] = known | actions
    return merged


def checked_account(view: View, account_id: str, now: float) -> Account:
    """Return an account that may make requests.

    Raises:
        DeniedError: it was removed or disabled, or its provider has to confirm it again.
    """
    account = view.accounts.get(account_id)
    if account is None:
        raise DeniedError("access denied: the account was removed")
    if account.is_disabled:
        raise DeniedError(f"access denied: account {account.name} is disabled")
    if account.provider_id and now >= account.verified_until:
        raise DeniedError(
            f"access denied: the identity provider has to confirm {account.name} again: sign in "
            "with swarm context login"
        )
    return account


def checked_credential(
    view: View, account: Account, credential: str, now: float
) -> ApiToken | None:
    """Check that a credential of an account still counts; return it if it is a token.

    Raises:
        DeniedError: it was revoked, or has expired.
    """
    kind, _, row_id = credential.partition(":")
    if kind == "token":
        token = view.tokens.get(row_id)
        if token is not None and token.account_id == account.id and now < token.expires_at:
            return token
    elif kind == "client":
        client = view.clients.get(row_id)
        if client is not None and client.account_id == account.id and now < client.valid_until:
            return None
    elif kind == "task":
        if task_account(view, row_id) == account.id:
            return None
        raise DeniedError(f"access denied: the task no longer has the account {account.name}")
    elif kind == CREDENTIAL_KIND:
        if find_git_account(view, row_id) == account.id:
            return None
        raise DeniedError(f"access denied: the deployment of {account.name} was cancelled")
    noun = "certificate" if kind == "client" else "token"
    raise DeniedError(f"access denied: the {noun} of {account.name} was revoked or has expired")


def task_account(view: View, task_id: str) -> str:
    """Return the ID of the service account of a task that is meant to run; "" if it has none."""
    task = view.tasks.get(task_id)
    if task is None or task.desired_state > TaskState.COMPLETE:
        return ""
    row = view.spec_versions.get(spec_version_id(task.service_id, task.spec_version))
    if row is None or task.status.state > TaskState.RUNNING or task.service_id not in view.services:
        return ""
    return ownership_of(row.spec.task).api_account


_Remembered = dict[tuple[str, Narrowing | None, bool, bool], tuple[Account, Rights]]


class RightsCache:
    """Remembers rights until a table changes that they depend on.

    Long lists are filtered in threads. So a change replaces the dictionary instead of clearing it:
    rights that a thread computes from an earlier state go into the one that has been dropped.
    """

    def __init__(self) -> None:
        """Begin empty."""
        self._known: tuple[object, tuple[object, ...], _Remembered] = (None, (), {})

    def rights(self, view: View, account_id: str, credential: str, now: float) -> Rights:
        """Return the present rights of a credential.

        Raises:
            DeniedError: the account or the credential does not count any more.
        """
        account = checked_account(view, account_id, now)
        token = checked_credential(view, account, credential, now)
        is_narrowed = token is not None and (token.actions or token.collections)
        narrowing = Narrowing(token.actions, token.collections) if token and is_narrowed else None
        remembered = self._remembered_for(view)
        key = (account_id, narrowing, credential.startswith("task:"), token is not None)
        known = remembered.get(key)
        if known is None or known[0] is not account:
            if len(remembered) >= CACHED_MAX:
                remembered.pop(next(iter(remembered)), None)
            rights = rights_of_account(view, account, narrowing, is_task=key[2], is_token=key[3])
            known = remembered[key] = account, rights
        return known[1]

    def _remembered_for(self, view: View) -> _Remembered:
        tables, known_sources, remembered = self._known
        if view.tables is tables:
            return remembered
        sources = (
            *(view.groups, view.memberships, view.collections, view.roles, view.grants),
            default_node_collections(view),
        )
        if sources != known_sources:
            remembered = {}
        self._known = view.tables, sources, remembered
        return remembered

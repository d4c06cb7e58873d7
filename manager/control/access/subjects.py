"""Creates, changes and removes accounts, organizations and teams in a transaction. Pure."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from manager.access.places import collection_exists, missing_collection, own_collection
from manager.control.access.administrators import keep_administrator
from manager.control.access.lookup import (
    account_noun,
    find_account,
    find_group,
    refuse_full,
    refuse_taken_name,
)
from manager.control.access.tokens import remove_credentials
from manager.control.admission import note_use
from manager.store import Transaction
from proto.access.collections import parse_collection, private_collection
from proto.access.subjects import (
    ACCOUNTS_MAX,
    DESCRIPTION_CHARACTERS_MAX,
    EXTERNAL_GROUPS_MAX,
    GROUPS_MAX,
    NAME_PATTERN,
    check_description,
    check_subject_name,
)
from proto.errors import InvalidError, PreconditionError
from proto.objects import Account, Collection, Grant, Group, Membership, membership_id
from proto.text import quoted

replace = msgspec.structs.replace


class AccountChange(NamedTuple):
    """New values for the fields of an `Account`; None keeps a value."""

    description: str | None = None
    is_admin: bool | None = None
    is_disabled: bool | None = None
    default_collection: str | None = None
    password_hash: str | None = None


class GroupChange(NamedTuple):
    """A change of an organization or team; members are named by their IDs or names.

    Attributes:
        is_repeat: whether an earlier attempt may have removed what is to be removed.
    """

    description: str | None = None
    added_members: Sequence[str] = ()
    removed_members: Sequence[str] = ()
    added_groups: Sequence[str] = ()
    removed_groups: Sequence[str] = ()
    is_repeat: bool = False


def create_account(
    tx: Transaction, account_id: str, name: str, change: AccountChange, *, is_service: bool
) -> None:
    """Store a new account, unless an earlier attempt with this ID has."""
    if account_id in tx.accounts:
        return
    account = add_account(tx, Account(id=account_id, name=name, is_service=is_service))
    update_account(tx, account, change)


def add_account(tx: Transaction, account: Account) -> Account:
    """Store a new account. A user gets another collection than a removed one of the same name.

    Raises:
        InvalidError: the name is invalid.
        NameConflictError: another subject has it.
        ResourceExhaustedError: there are too many accounts.
    """
    check_subject_name(account_noun(is_service=account.is_service), account.name)
    refuse_taken_name(tx, account.name)
    refuse_full(tx.accounts, ACCOUNTS_MAX, "accounts")
    usual = private_collection(account.name)
    if not account.is_service and usual in tx.collections:
        paths = (f"{usual}+{number}" for number in itertools.count(2))
        path = next(path for path in paths if not collection_exists(tx, path))
        tx.create(Collection(id=path, owner_id=account.id))
        account = replace(account, own_collection=path)
    return tx.create(account)


def update_account(tx: Transaction, account: Account, change: AccountChange) -> None:
    """Change an account. A new password ends all credentials, since a thief may have made some."""
    if account.is_service and (change.is_admin or change.password_hash):
        raise InvalidError(
            f"service account {account.name} can have neither a password nor an administrator's "
            "rights: give it grants, and a token if it calls from outside the cluster"
        )
    if account.provider_id and change.password_hash:
        raise InvalidError(f"user {account.name} has their password at an identity provider")
    check_description(change.description or "")
    if change.default_collection:
        path = parse_collection(change.default_collection)
        if not collection_exists(tx, path):
            raise missing_collection(path)
        change = change._replace(default_collection=path)
    values = {name: value for name, value in change._asdict().items() if value is not None}
    tx.update(replace(account, **values))
    if change.password_hash is not None and change.password_hash != account.password_hash:
        tx.allow_parts()
        remove_credentials(tx, account.id)
    keep_administrator(tx, account)


def delete_account(tx: Transaction, account: Account) -> None:
    """Remove an account with its grants, memberships and credentials; its workloads stay.

    A user's collection stays too, since nodes may have volumes and images in it that the cluster's
    state does not know.
    """
    tx.allow_parts()
    _delete_grants(tx, account.id)
    remove_credentials(tx, account.id)
    for row_id in list(tx.memberships.find_ids("account_id", account.id)):
        tx.delete(Membership, row_id)
    if not account.is_service:
        note_use(tx, own_collection(account))
    tx.delete(Account, account.id)
    keep_administrator(tx, account)


def _delete_grants(tx: Transaction, subject_id: str) -> None:
    for grant_id in list(tx.grants.find_ids("subject_id", subject_id)):
        tx.delete(Grant, grant_id)


def create_group(
    tx: Transaction, group_id: str, name: str, change: GroupChange, *, is_team: bool
) -> None:
    """Store a new organization or team, unless an earlier attempt with this ID has."""
    if group_id in tx.groups:
        return
    organization_id = ""
    if is_team:
        first, slash, second = name.partition("/")
        if not slash:
            raise InvalidError(f"invalid team name {quoted(name)}: use ORGANIZATION/TEAM")
        check_subject_name("team", second)
        organization = find_group(tx, first, is_team=False)
        name, organization_id = f"{organization.name}/{second}", organization.id
    else:
        check_subject_name("organization", name)
    refuse_taken_name(tx, name)
    refuse_full(tx.groups, GROUPS_MAX, "organizations and teams")
    group = tx.create(Group(id=group_id, name=name, organization_id=organization_id))
    update_group(tx, group, change)


def update_group(tx: Transaction, group: Group, change: GroupChange) -> None:
    """Change an organization or team. Whoever leaves an organization leaves its teams, too."""
    tx.allow_parts()
    check_description(change.description or "")
    description = group.description if change.description is None else change.description
    external = _external_groups(group, change)
    tx.update(replace(group, description=description, external_groups=external))
    if change.removed_groups and not external:
        # Otherwise the provider's next answer about each member decides.
        for row in list(tx.memberships.find("group_id", group.id)):
            if row.is_synced:
                tx.delete(Membership, row.id)
    for reference in change.added_members:
        account = find_account(tx, reference)
        row_id = membership_id(group.id, account.id)
        if (present := tx.memberships.get(row_id)) is not None:
            tx.update(replace(present, is_synced=False))
        else:
            tx.create(Membership(id=row_id, group_id=group.id, account_id=account.id))
    for reference in change.removed_members:
        account = find_account(tx, reference)
        if not _remove_member(tx, group, account) and not change.is_repeat:
            raise PreconditionError(f"{account.name} is not a member of {group.name}")


def _remove_member(tx: Transaction, group: Group, account: Account) -> bool:
    group_ids = (group.id, *tx.groups.find_ids("organization_id", group.id))
    row_ids = [membership_id(group_id, account.id) for group_id in group_ids]
    found = [row_id for row_id in row_ids if row_id in tx.memberships]
    for row_id in found:
        tx.delete(Membership, row_id)
    return bool(found)


def _external_groups(group: Group, change: GroupChange) -> tuple[str, ...]:
    for text in change.added_groups:
        provider, _, name = text.partition(":")
        is_text = name.isprintable() and 0 < len(name) <= DESCRIPTION_CHARACTERS_MAX
        if not NAME_PATTERN.fullmatch(provider) or not is_text:
            raise InvalidError(f"invalid group {quoted(text)}: use PROVIDER:GROUP")
    for text in change.removed_groups:
        if text not in group.external_groups and not change.is_repeat:
            raise PreconditionError(f"{group.name} is not mapped to the group {quoted(text)}")
    groups = {*group.external_groups, *change.added_groups} - {*change.removed_groups}
    if len(groups) > EXTERNAL_GROUPS_MAX:
        raise InvalidError(f"{group.name} can be mapped to at most {EXTERNAL_GROUPS_MAX} groups")
    return tuple(sorted(groups))


def delete_group(tx: Transaction, group: Group) -> None:
    """Remove a team, or an organization without teams, with its memberships and grants."""
    if teams := sorted(team.name for team in tx.groups.find("organization_id", group.id)):
        raise PreconditionError(
            f"organization {group.name} has {len(teams)} teams, such as {teams[0]}: remove "
            "them first"
        )
    tx.allow_parts()
    _delete_grants(tx, group.id)
    for row_id in list(tx.memberships.find_ids("group_id", group.id)):
        tx.delete(Membership, row_id)
    tx.delete(Group, group.id)

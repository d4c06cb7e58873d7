"""Keeps the accounts and memberships of a provider's users as the provider reports them. Pure."""

from __future__ import annotations

import hashlib
import unicodedata
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Literal, NamedTuple

from msgspec.structs import replace

from manager.control.access.subjects import add_account
from manager.control.access.tokens import NewToken, open_session, remove_credentials
from manager.store import Transaction, View
from proto.access.subjects import NAME_PATTERN, SUBJECT_NAME_CHARACTERS_MAX
from proto.errors import DeniedError, InvalidError, NameConflictError
from proto.objects import (
    Account,
    ApiToken,
    IdentityProvider,
    Membership,
    membership_id,
)
from proto.text import quoted

Omission = Literal["", "absent", "overage"]
"""Why an answer has no groups: it does not mention them, or says that there are too many."""


class ExternalUser(NamedTuple):
    """A user whom a provider has confirmed; `id` never changes, while `name` may.

    `login` is the text by which a recheck finds the user, if that may differ from `name`.
    With an `omission`, `groups` is empty although the user may be in some.
    """

    id: str
    name: str
    groups: frozenset[str]
    login: str = ""
    omission: Omission = ""


def accounts_of(view: View, provider_id: str) -> list[Account]:
    """Return the accounts of a provider's users."""
    return [account for account in view.accounts if account.provider_id == provider_id]


def accounts_to_recheck(view: View, provider_id: str) -> list[Account]:
    """Return the provider's users who have a credential."""
    return [
        account
        for account in accounts_of(view, provider_id)
        if view.tokens.count("account_id", account.id)
        or view.clients.count("account_id", account.id)
    ]


def _folded(provider: IdentityProvider, groups: Iterable[str]) -> set[str]:
    """Return group names as they are compared: LDAP ignores their case."""
    return {name.lower() if provider.kind == "ldap" else name for name in groups}


def _is_allowed(provider: IdentityProvider, user: ExternalUser) -> bool:
    allowed = _folded(provider, provider.allowed_groups)
    return not allowed or not allowed.isdisjoint(_folded(provider, user.groups))


def _mapped_teams(view: View, provider: IdentityProvider) -> Mapping[str, set[str]]:
    """Return the IDs of teams by the provider's groups that they are mapped to."""
    teams: defaultdict[str, set[str]] = defaultdict(set)
    for team in view.groups:
        for mapping in team.external_groups:
            name, _, group = mapping.partition(":")
            if name.lower() == provider.name.lower():
                teams[_folded(provider, [group]).pop()].add(team.id)
    return teams


def _sync_memberships(tx: Transaction, account_id: str, wanted: set[str]) -> None:
    """Add and remove memberships; those that an administrator has added stay."""
    for row in list(tx.memberships.find("account_id", account_id)):
        if row.is_synced and row.group_id not in wanted:
            tx.delete(Membership, row.id)
    for team_id in sorted(wanted):
        row_id = membership_id(team_id, account_id)
        if row_id not in tx.memberships:
            tx.create(
                Membership(id=row_id, group_id=team_id, account_id=account_id, is_synced=True)
            )


def _teams_of(
    provider: IdentityProvider, user: ExternalUser, teams: Mapping[str, set[str]]
) -> set[str]:
    return {team for group in _folded(provider, user.groups) for team in teams.get(group, ())}


def _check_groups_known(
    view: View, provider: IdentityProvider, user: ExternalUser, account: Account | None
) -> None:
    """Refuse an answer without groups if the user's access or teams depend on them."""
    if not user.omission:
        return
    mapped = {team for teams in _mapped_teams(view, provider).values() for team in teams}
    if user.omission == "overage" and (provider.allowed_groups or mapped):
        raise DeniedError(
            f"access denied: {provider.name} has omitted your groups because there are too many "
            "(group overage); an administrator has to limit the claim to the application's groups, "
            "or use application roles with --groups-field roles"
        )
    rows = () if account is None else view.memberships.find("account_id", account.id)
    if provider.allowed_groups or any(row.is_synced and row.group_id in mapped for row in rows):
        raise DeniedError(
            f"access denied: {provider.name} has not sent the claim {provider.groups_field} with "
            "your groups; an administrator has to add you to a group there, or configure the "
            "provider to send that claim"
        )


def account_name(name: str) -> str:
    """Return the name of the account for a provider's user, whose own may have other characters.

    A changed name ends in a hash of the original, so that it does not take that of another user.
    Text that is no person's name is returned as it is, and refused later.
    """
    if NAME_PATTERN.fullmatch(name) or not name.isprintable() or "/" in name:
        return name
    letters = unicodedata.normalize("NFKD", name).encode("ascii", "ignore").decode()
    plain = "_".join(NAME_PATTERN.findall(letters.replace("'", ""))) or "user"
    suffix = f"-{hashlib.sha256(name.encode()).hexdigest()[:6]}"
    return plain[: SUBJECT_NAME_CHARACTERS_MAX - len(suffix)] + suffix


def withdraw(tx: Transaction, account: Account) -> None:
    """End the access of a user whom the provider no longer confirms."""
    _sync_memberships(tx, account.id, set())
    remove_credentials(tx, account.id)
    tx.update(replace(account, verified_until=0.0))


def sign_in_external(
    tx: Transaction, provider: IdentityProvider, user: ExternalUser, new: NewToken, account_id: str
) -> ApiToken | None:
    """Open a session for a provider's user; their first sign-in creates the account `account_id`.

    Returns:
        The session; None if the user is in no allowed group, which ends an earlier access too.

    Raises:
        DeniedError: the account is disabled or cannot have this name, or the groups are unknown.
    """
    if tx.providers.get(provider.id) != provider:
        raise DeniedError(f"the identity provider {provider.name} has changed: sign in again")
    known = (row for row in accounts_of(tx, provider.id) if row.external_id == user.id)
    account = next(known, None)
    _check_groups_known(tx, provider, user, account)
    if not _is_allowed(provider, user):
        if account is not None:
            withdraw(tx, account)
        return None
    account = account or _create_account(tx, provider, user, account_id)
    if account.is_disabled:
        raise DeniedError(f"access denied: the account {account.name} is disabled")
    until = tx.now + provider.validity_seconds
    tx.update(replace(account, verified_until=until, external_name=user.login or user.name))
    _sync_memberships(tx, account.id, _teams_of(provider, user, _mapped_teams(tx, provider)))
    return open_session(tx, account.id, new)


def _create_account(
    tx: Transaction, provider: IdentityProvider, user: ExternalUser, account_id: str
) -> Account:
    name = account_name(user.name)
    row = Account(id=account_id, name=name, provider_id=provider.id, external_id=user.id)
    try:
        return add_account(tx, row)
    except NameConflictError:
        raise DeniedError(
            f"the name {quoted(name)} belongs to another account or to an organization: ask "
            "an administrator"
        ) from None
    except InvalidError as error:
        raise DeniedError(
            f"the provider {provider.name} reports a name that an account cannot have: "
            f"{error.message}"
        ) from None


def apply_recheck(
    tx: Transaction, provider: IdentityProvider, answers: Mapping[str, ExternalUser | None]
) -> None:
    """Store what a provider now says about some accounts, by their IDs; None means gone.

    Nothing is written for a user whose groups are the same, until half of the validity has passed.
    """
    if tx.providers.get(provider.id) != provider:
        return
    teams = _mapped_teams(tx, provider)
    for account_id, user in sorted(answers.items()):
        account = tx.accounts.get(account_id)
        if account is None:
            continue
        if user is None or user.id != account.external_id or not _is_allowed(provider, user):
            withdraw(tx, account)
            continue
        _sync_memberships(tx, account.id, _teams_of(provider, user, teams))
        if account.verified_until - tx.now < provider.validity_seconds / 2:
            tx.update(replace(account, verified_until=tx.now + provider.validity_seconds))

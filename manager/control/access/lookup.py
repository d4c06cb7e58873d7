"""Finds accounts, groups, roles and grants by what users call them. Pure.

Only a grant is found by the beginning of its ID: rights must never go to a subject by accident.
"""

from __future__ import annotations

from collections.abc import Sized

from manager.access.actions import BUILT_IN_ROLES
from manager.store import View
from proto.errors import InvalidError, NameConflictError, NotFoundError, ResourceExhaustedError
from proto.objects import Account, Grant, Group, Role
from proto.text import printable

_REFERENCE_CHARACTERS_MAX = 300


def account_noun(*, is_service: bool) -> str:
    """Return what messages call an account."""
    return "service account" if is_service else "user"


def group_noun(*, is_team: bool) -> str:
    """Return what messages call a group."""
    return "team" if is_team else "organization"


def missing(noun: str, reference: str) -> NotFoundError:
    """Return the error for an object that does not exist, or that the caller may not see."""
    shown = printable(reference, _REFERENCE_CHARACTERS_MAX)
    return NotFoundError(noun, reference, f"{noun} {shown} not found")


def _account(view: View, reference: str) -> Account | None:
    return view.accounts.get(reference) or next(view.accounts.find("name", reference), None)


def _group(view: View, reference: str) -> Group | None:
    return view.groups.get(reference) or next(view.groups.find("name", reference), None)


def find_account(view: View, reference: str, *, is_service: bool | None = None) -> Account:
    """Return a user or a service account by its ID or name; with None, either."""
    row = _account(view, reference)
    if row is None or is_service not in {None, row.is_service} or not view.shows(row):
        noun = "account" if is_service is None else account_noun(is_service=is_service)
        raise missing(noun, reference)
    return row


def find_group(view: View, reference: str, *, is_team: bool) -> Group:
    """Return a team or an organization by its ID or name."""
    row = _group(view, reference)
    if row is None or bool(row.organization_id) != is_team or not view.shows(row):
        raise missing(group_noun(is_team=is_team), reference)
    return row


def find_subject(view: View, reference: str) -> Account | Group:
    """Return any subject, also a hidden one: whoever may grant has to be able to name it."""
    row = _account(view, reference) or _group(view, reference)
    if row is None:
        raise missing("user, service account, organization or team", reference)
    return row


def subject_of(view: View, subject_id: str) -> Account | Group:
    """Return the subject of a grant; grants are removed with their subjects."""
    row = view.accounts.get(subject_id) or view.groups.get(subject_id)
    assert row is not None
    return row


def subject_kind(subject: Account | Group) -> str:
    """Return what messages and the API call a subject."""
    if isinstance(subject, Account):
        return account_noun(is_service=subject.is_service)
    return group_noun(is_team=bool(subject.organization_id))


def find_role(view: View, reference: str) -> Role:
    """Return a role by its ID or name; `Full Control` means `full-control`."""
    row = (
        BUILT_IN_ROLES.get("-".join(reference.lower().split()))
        or view.roles.get(reference)
        or next(view.roles.find("name", reference), None)
    )
    if row is None:
        raise missing("role", reference)
    return row


def find_grant(view: View, reference: str) -> Grant:
    """Return a grant by its ID, or by the beginning of that."""
    exact = view.grants.get(reference)
    rows = [exact] if exact else [row for row in view.grants if row.id.startswith(reference)]
    matches = list(filter(view.shows, rows)) if reference else []
    if not matches:
        raise missing("grant", reference)
    if len(matches) > 1:
        raise InvalidError(f"grant {reference} is ambiguous ({len(matches)} matches found)")
    return matches[0]


def refuse_taken_name(view: View, name: str) -> None:
    """Reject the name of any subject, so that a name in a grant has one meaning."""
    row = _account(view, name) or _group(view, name)
    if row is not None:
        raise NameConflictError(subject_kind(row), name)


def refuse_full(table: Sized, limit: int, nouns: str) -> None:
    """Reject another row in a table that has reached its limit."""
    if len(table) >= limit:
        raise ResourceExhaustedError(f"the limit of {limit} {nouns} is reached: remove unused ones")

"""Decides whose credential a caller may create, and how long it may last. Pure."""

from __future__ import annotations

import math
from typing import NamedTuple

from manager.store import View
from proto.errors import DeniedError, InvalidError, NotFoundError
from proto.objects import Account
from proto.text import printable, quoted

CREDENTIAL_SECONDS_MAX = 365 * 86_400.0
"""The longest life of an account's token or certificate."""


class Creator(NamedTuple):
    """The caller that creates, lists or removes credentials.

    Attributes:
        account_id: "" for an administrator without an account.
        credential: `client:`, `token:` or `task:` and an ID; "" for the socket and for managers.
    """

    account_id: str = ""
    credential: str = ""
    is_admin: bool = True

    def manages(self, account_id: str) -> bool:
        """Tell whether the caller may see and remove the credentials of an account."""
        return self.is_admin or account_id == self.account_id


LOCAL_ADMINISTRATOR = Creator()


class Bounds(NamedTuple):
    """When a new credential expires at the latest, and the API token that it ends with."""

    until: float = math.inf
    parent_id: str = ""


def account_named(view: View, reference: str) -> Account:
    """Return the account with this name or ID.

    Raises:
        NotFoundError: there is none.
    """
    account = view.accounts.get(reference) or next(view.accounts.find("name", reference), None)
    if account is None:
        raise NotFoundError("user", reference, f"user {printable(reference, 100)} not found")
    return account


def owner_for(view: View, creator: Creator, asked: str, *, allows_service: bool = False) -> str:
    """Return the ID of the account that a new credential belongs to; "" for none.

    Args:
        view: the cluster's state.
        creator: the caller.
        asked: the name or ID of the account that the request names, or "".
        allows_service: whether an administrator with an account may name a service account.

    Raises:
        DeniedError: the caller has an account, and names another one.
        NotFoundError: an administrator names an account that does not exist.
    """
    if not creator.account_id:
        return account_named(view, asked).id if asked else ""
    own = account_named(view, creator.account_id)
    if asked.lower() in {"", own.id, own.name.lower()}:
        return own.id
    if creator.is_admin and allows_service and (other := account_named(view, asked)).is_service:
        return other.id
    raise DeniedError(
        f"access denied: {own.name} cannot create a credential for {quoted(asked[:100])}: that "
        "takes a manager's local socket, or an administrator's certificate without an account"
    )


def check_lifetime(noun: str, seconds: float) -> None:
    """Reject the lifetime of an account's credential; raises `InvalidError`."""
    if not 1 <= seconds <= CREDENTIAL_SECONDS_MAX:
        raise InvalidError(
            f"{noun} must be valid for between one second and 365 days: specify another expiry, "
            "such as 30d"
        )


def bounds_of(view: View, creator: Creator, *, is_certificate: bool) -> Bounds:
    """Return the bounds of a credential that a caller creates.

    A session sets none, since its user has just signed in. A certificate can be renewed, so it
    limits only the tokens that it creates.

    Raises:
        DeniedError: the caller is a task, or its own credential is gone.
    """
    kind, _, row_id = creator.credential.partition(":")
    if not kind or (is_certificate and not creator.account_id):
        return Bounds()
    if kind == "token" and (token := view.tokens.get(row_id)):
        return Bounds() if token.is_session else Bounds(token.expires_at, token.id)
    if kind == "client" and (client := view.clients.get(row_id)):
        is_renewable = is_certificate and not client.parent_id
        return Bounds() if is_renewable else Bounds(client.valid_until, client.parent_id)
    if kind == "task":
        raise DeniedError("access denied: a task cannot create credentials")
    raise DeniedError("access denied: the credential of this request was revoked")

"""Keeps the last administrator from locking themselves out. Pure."""

from __future__ import annotations

from manager.access.caller import rights_in
from manager.store import View
from proto.errors import PreconditionError
from proto.objects import Account


def keep_administrator(view: View, former: Account) -> None:
    """Refuse the change of an account if no administrator can get in after it.

    A caller without an account, as on a manager's socket, stays one and can undo the change.

    Raises:
        PreconditionError: `former` was the last administrator.
    """
    if not former.is_admin or not rights_in(view).account_id:
        return
    if not any(_can_administer(view, account) for account in view.accounts):
        raise PreconditionError(
            f"{former.name} is the last administrator who can sign in: make another user an "
            "administrator first, or run the command on a manager"
        )


def _can_administer(view: View, account: Account) -> bool:
    if not account.is_admin or account.is_disabled:
        return False
    if account.provider_id:
        return not account.is_withdrawn
    tokens = view.tokens.find("account_id", account.id)
    return bool(
        account.password_hash
        or view.clients.count("account_id", account.id)
        or any(not token.actions and not token.collections for token in tokens)
    )

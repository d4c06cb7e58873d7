"""The changes that follow when a local user has proved their password. Pure.

The password was verified against an earlier state, so each function takes that state's account and
checks that the password is still the same.
"""

from __future__ import annotations

from msgspec.structs import replace

from manager.control.access.tokens import NewToken, end_sessions, open_session
from manager.control.signin.totp import matching_step
from manager.store import Transaction, View
from proto.errors import InvalidError, PreconditionError, UnauthorizedError
from proto.objects import Account, ApiToken

WRONG_PASSWORD = "sign-in failed: the user name or password is wrong"  # noqa: S105 -- a message
WRONG_CODE = "the TOTP code is wrong, or has been used already"


def password_account(view: View, name: str) -> Account | None:
    """Return the account of this name if it may sign in with a password of its own."""
    account = next(view.accounts.find("name", name), None)
    if account is None or account.is_service or account.is_disabled or account.provider_id:
        return None
    return account


def _unchanged(tx: Transaction, proved: Account) -> Account:
    account = tx.accounts.get(proved.id)
    if account is None or account.is_disabled or account.password_hash != proved.password_hash:
        raise UnauthorizedError(WRONG_PASSWORD)
    return account


def _use_code(tx: Transaction, account: Account, code: str) -> Account:
    step = matching_step(account.totp_secret, code, tx.now, after=account.totp_step)
    if step is None:
        raise UnauthorizedError(WRONG_CODE)
    return tx.update(replace(account, totp_step=step))


def sign_in(tx: Transaction, proved: Account, code: str, new: NewToken) -> ApiToken:
    """Open a session, and use up the TOTP code if the user has a second factor.

    Raises:
        UnauthorizedError: the code is wrong, or the account has changed.
    """
    account = _unchanged(tx, proved)
    # An earlier attempt at this request, whose response was lost, has used the code.
    if account.totp_secret and new.id not in tx.tokens:
        _use_code(tx, account, code)
    return open_session(tx, account.id, new)


def change_password(tx: Transaction, proved: Account, password_hash: str, credential: str) -> None:
    """Set a new password, and end all sessions but that of `credential`."""
    tx.update(replace(_unchanged(tx, proved), password_hash=password_hash))
    end_sessions(tx, proved.id, keep=credential)


def begin_totp(tx: Transaction, proved: Account, secret: str) -> None:
    """Store a key that counts once it is confirmed.

    Raises:
        PreconditionError: the user has a second factor already.
    """
    account = _unchanged(tx, proved)
    if account.totp_secret:
        raise PreconditionError("TOTP is enabled already: disable it first to change the key")
    tx.update(replace(account, totp_pending=secret))


def confirm_totp(tx: Transaction, account: Account, code: str) -> None:
    """Enable the pending key, after a code has shown that the user's app has it.

    Raises:
        PreconditionError: there is no pending key.
        InvalidError: the code is wrong.
    """
    if not account.totp_pending:
        raise PreconditionError("there is no key to confirm: create one with: swarm totp enable")
    step = matching_step(account.totp_pending, code, tx.now, after=0)
    if step is None:
        raise InvalidError("the TOTP code is wrong: check the key and the clock of your device")
    tx.update(replace(account, totp_secret=account.totp_pending, totp_pending="", totp_step=step))


def disable_totp(tx: Transaction, proved: Account, code: str) -> None:
    """Remove the user's own second factor, which takes a code.

    Raises:
        PreconditionError: there is none.
        UnauthorizedError: the code is wrong.
    """
    account = _unchanged(tx, proved)
    if not account.totp_secret:
        raise PreconditionError("TOTP is not enabled")
    reset_totp(tx, _use_code(tx, account, code))


def reset_totp(tx: Transaction, account: Account) -> None:
    """Remove a user's second factor."""
    tx.update(replace(account, totp_secret="", totp_pending="", totp_step=0))

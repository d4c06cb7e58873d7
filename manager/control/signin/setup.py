"""The one-time link that creates the first administrator. Pure."""

from __future__ import annotations

import hashlib
import hmac

from msgspec.structs import replace

from manager.control.access.subjects import AccountChange, create_account
from manager.control.access.tokens import NewToken, open_session
from manager.store import Transaction, View
from proto.errors import PreconditionError, UnauthorizedError
from proto.objects import ApiToken, WebSettings

SETUP_SECONDS = 3600.0
"""How long a link is valid."""


def has_administrator(view: View) -> bool:
    """Tell whether a user is an administrator."""
    return any(account.is_admin for account in view.accounts)


def _digest(secret: str) -> str:
    return hashlib.sha256(secret.encode(errors="replace")).hexdigest()


def offer_setup(tx: Transaction, secret: str) -> float:
    """Store the hash of a link's secret in place of the former one; return when it expires.

    Raises:
        PreconditionError: the HTTPS port is disabled, or there is an administrator.
    """
    settings = tx.web_settings
    if settings is None:
        raise PreconditionError("the HTTPS port is disabled: open it with: swarm web enable")
    if has_administrator(tx):
        raise PreconditionError(
            "the cluster has an administrator already: set their password with: swarm user "
            "update --password-stdin NAME"
        )
    expiry = tx.now + SETUP_SECONDS
    tx.update(replace(settings, setup_digest=_digest(secret), setup_expires_at=expiry))
    return expiry


def check_setup(view: View, secret: str, now: float) -> WebSettings:
    """Return the settings if a secret is that of the present link.

    Raises:
        UnauthorizedError: it is not, or the link does not count any more.
    """
    settings = view.web_settings or WebSettings()
    is_right = hmac.compare_digest(settings.setup_digest, _digest(secret))
    if not is_right or now >= settings.setup_expires_at or has_administrator(view):
        raise UnauthorizedError(
            "this setup link is wrong, has expired or was used: if the cluster has no "
            "administrator yet, get a new one with: swarm web enable"
        )
    return settings


def complete_setup(
    tx: Transaction, secret: str, name: str, password_hash: str, new: NewToken, *, account_id: str
) -> ApiToken:
    """Use up the link, create the administrator, and return their session.

    Raises:
        UnauthorizedError: see `check_setup`.
        SwarmError: the name is invalid or taken.
    """
    tx.update(replace(check_setup(tx, secret, tx.now), setup_digest="", setup_expires_at=0.0))
    change = AccountChange(is_admin=True, password_hash=password_hash)
    create_account(tx, account_id, name, change, is_service=False)
    return open_session(tx, account_id, new)

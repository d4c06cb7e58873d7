"""Verifies passwords and TOTP codes within the rate limits."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

import structlog
from aiohttp import web

from engine.gate.call import principal_of
from engine.gate.credentials.passwords import verify_password
from engine.gate.credentials.throttle import Throttle
from engine.http.feature_state import SHARED
from engine.http.requests import CLOCK
from manager.control.signin.logins import WRONG_PASSWORD
from proto.access.signin import CODE_REQUIRED
from proto.errors import UnauthorizedError
from proto.objects import Account

if TYPE_CHECKING:
    from engine.signin.oidc import OidcClient

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

USERNAME_CHARACTERS_MAX = 255


@contextlib.contextmanager
def attempt(request: web.Request, username: str, provider_id: str = "") -> Iterator[float]:
    """Charge an attempt to sign in, and refund it if the block succeeds; yield its penalty.

    Raises:
        TooManyRequestsError: a rate limit is reached.
    """
    throttle, source = request.app[SHARED].get(Throttle), principal_of(request).source
    # LDAP servers ignore case and spaces.
    name = "".join(username[:USERNAME_CHARACTERS_MAX].casefold().split())
    account = name and f"{provider_id}:{name[:64]}"
    yield throttle.admit(source, account, request.app[CLOCK].monotonic())
    throttle.succeeded(source, account)


async def proved(account: Account | None, password: str, penalty: float) -> Account:
    """Return an account if this is its password. It takes as long if there is no account.

    Raises:
        UnauthorizedError: it is not.
    """
    password_hash = "" if account is None else account.password_hash
    if not await verify_password(password, password_hash, penalty=penalty) or account is None:
        raise UnauthorizedError(WRONG_PASSWORD)
    return account


@contextlib.contextmanager
def code_attempt(request: web.Request, account: Account, code: str) -> Iterator[None]:
    """Charge the TOTP code that the block verifies, if the account needs one.

    Raises:
        UnauthorizedError: the code is missing.
        TooManyRequestsError: too many were wrong.
    """
    if not account.totp_secret:
        yield
        return
    if not code:
        log.info("totp_code_requested", user=account.name, source=principal_of(request).source)
        raise UnauthorizedError(CODE_REQUIRED)
    throttle = request.app[SHARED].get(Throttle)
    throttle.admit_code(account.id, request.app[CLOCK].monotonic())
    yield
    throttle.code_succeeded(account.id)


def oidc_client_of(request: web.Request) -> OidcClient:
    """Return the client of OIDC providers, with their cached keys."""
    from engine.signin.oidc import OidcClient  # noqa: PLC0415 -- only with such a provider

    return request.app[SHARED].get(OidcClient)

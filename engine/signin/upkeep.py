"""The leader's periodic work: removes expired credentials, and rechecks users with LDAP servers."""

from __future__ import annotations

import structlog

from engine.signin.outbound import talking_to
from manager.control.access.tokens import expired
from manager.control.signin.control import SignInControl
from manager.control.signin.external import ExternalUser, accounts_to_recheck, apply_recheck
from manager.store import Store, Transaction
from proto.clock import Clock
from proto.errors import ProviderError
from proto.objects import IdentityProvider

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

RECHECKS_PER_VALIDITY = 12
"""With the default validity of an hour, users are rechecked every five minutes."""
COLLECT_SECONDS = 600.0
_BATCH = 50


def _remove_expired(tx: Transaction) -> None:
    for row in expired(tx, tx.now):
        tx.delete(type(row), row.id)


async def recheck(control: SignInControl, provider: IdentityProvider) -> None:
    """Ask an LDAP server about each of its users who has a credential.

    Raises:
        ProviderError: it has failed. The remaining users keep their access until it runs out.
    """
    accounts = accounts_to_recheck(control.view(), provider.id)
    if not accounts:
        return
    from engine.signin.ldap import connected  # noqa: PLC0415 -- only with an LDAP provider

    async with connected(provider) as directory:
        for start in range(0, len(accounts), _BATCH):
            answers: dict[str, ExternalUser | None] = {}
            for account in accounts[start : start + _BATCH]:
                async with talking_to(provider):
                    answers[account.id] = await directory.look_up(account.external_name)
            await control.commit(apply_recheck, provider, answers)


class Upkeep:
    """Remembers when each job is due."""

    def __init__(self, store: Store, clock: Clock) -> None:
        """Begin with everything due."""
        self._control = SignInControl(store)
        self._clock = clock
        self._collect_at = 0.0
        self._recheck_at: dict[str, tuple[int, float]] = {}

    async def run_due(self) -> None:
        """Do what is due; a provider that has changed is due at once.

        Raises:
            UnavailableError: this manager does not lead any more.
        """
        view, now = self._control.view(), self._clock.monotonic()
        if now >= self._collect_at:
            while expired(self._control.view(), self._clock.wall()):
                await self._control.commit(_remove_expired)
            self._collect_at = now + COLLECT_SECONDS
        self._recheck_at = {
            key: due for key, due in self._recheck_at.items() if key in view.providers
        }
        for provider in view.providers:
            version, due = self._recheck_at.get(provider.id, (0, now))
            if provider.kind != "ldap" or (version == provider.version and now < due):
                continue
            due = now + provider.validity_seconds / RECHECKS_PER_VALIDITY
            self._recheck_at[provider.id] = provider.version, due
            try:
                await recheck(self._control, provider)
            except ProviderError as error:
                log.warning("users_not_rechecked", provider=provider.name, error=error.message)

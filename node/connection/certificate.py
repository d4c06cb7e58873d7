"""Keeps the node's certificate valid, and hands each new one to the connections that present it."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable

import structlog

from manager.controllers.supervisor import Supervisor
from pki.clocks import CLOCK_REMEDY, explain_dates, explain_slow_clock
from pki.credentials import NodeCredentials
from pki.identity import Credentials
from pki.kek import Kek
from pki.renewal import Renewer, Request
from proto.clock import Clock
from proto.errors import (
    InvalidError,
    ResourceExhaustedError,
    SwarmError,
    UnavailableError,
    reason_of,
)

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class NodeCertificate:
    """The node's certificate while it is in a cluster, and the loop that renews it."""

    def __init__(self, sign: Request, *, clock: Clock, rng: random.Random) -> None:
        """Begin without a certificate.

        Args:
            sign: has the cluster's authority sign a request.
            clock: the time, to compare with the certificate's dates.
            rng: draws the time of the renewal.
        """
        self._sign = sign
        self._clock = clock
        self._rng = rng
        self._supervisor = Supervisor()
        self._renewer: Renewer | None = None
        self._followers: list[Callable[[bool], None]] = []
        self._shown = b""
        self.credentials: NodeCredentials | None = None

    def follow(self, changed: Callable[[bool], None]) -> None:
        """Register a function to call after each change of the certificate or the trusted roots.

        Its argument tells whether the certificate itself has changed.
        """
        self._followers.append(changed)

    async def use(self, opening: Callable[[], NodeCredentials]) -> None:
        """Open the stored certificate in a thread and use it, unless one is in use.

        Credentials of an earlier attempt are kept, because two objects must not write the same
        files.
        """
        if self.credentials is not None:
            return
        credentials = self.credentials = await asyncio.to_thread(opening)
        self._shown = credentials.source().certificate_pem
        credentials.subscribe(self._changed)
        self._renewer = Renewer(credentials, self._sign, clock=self._clock, rng=self._rng)
        self._supervisor.start("renewer", self._renewer.run)

    async def drop(self) -> None:
        """Stop using the certificate."""
        await self._supervisor.stop()
        self._renewer = self.credentials = None

    def open_credentials(self) -> NodeCredentials:
        """Return the credentials in use; there must be some."""
        assert self.credentials is not None
        return self.credentials

    def source(self) -> Credentials:
        """Return the certificate and key in use; there must be some."""
        return self.open_credentials().source()

    async def seal(self, kek: Kek | None) -> None:
        """Encrypt the private key on the disk, or store it in the clear."""
        await asyncio.to_thread(self.open_credentials().seal, kek)

    def _changed(self) -> None:
        certificate_pem = self.source().certificate_pem
        is_other, self._shown = certificate_pem != self._shown, certificate_pem
        for changed in self._followers:
            changed(is_other)

    # --- renewal ---

    @property
    def trouble(self) -> str:
        """The reason why the authority issues no new certificate; "" if it does."""
        return "" if self._renewer is None else self._renewer.trouble

    def hurry(self) -> None:
        """Have the certificate renewed soon."""
        if self._renewer is not None:
            self._renewer.hurry()

    async def renew(self, *, is_manager: bool) -> None:
        """Renew the certificate now, for the role that the node has in the cluster's state.

        Raises:
            UnavailableError: the new certificate must be a manager's and is not.
            SwarmError: no certificate was issued.
        """
        assert self._renewer is not None
        await self._renewer.renew_now()
        if is_manager and not self.open_credentials().identity.is_manager:
            raise UnavailableError("the CA has not issued a manager certificate yet")

    async def renew_ended(self) -> None:
        """Make sure that the certificate is valid before it is presented to other nodes.

        While the clock is behind, the certificate is kept.

        Raises:
            UnavailableError: the certificate is not valid now and cannot be renewed; the message
                says what to do.
        """
        problem = self.problem()
        if not problem:
            return
        log.warning("certificate_not_valid", reason=problem)
        if explain_slow_clock(self.source().roots_pem, self._clock.wall()):
            return
        assert self._renewer is not None
        try:
            await self._renewer.renew_if(lambda: bool(self.problem()))
        except SwarmError as error:
            raise UnavailableError(f"{problem} ({error.message})") from error

    def problem(self) -> str:
        """Say why the certificate is not valid now, and what to do; "" if it is valid."""
        credentials, now = self.credentials, self._clock.wall()
        if credentials is None or credentials.is_valid_at(now):
            return ""
        if behind := explain_slow_clock(credentials.source().roots_pem, now):
            return f"{behind}; {CLOCK_REMEDY}"
        return explain_dates(
            credentials.valid_from,
            credentials.identity.valid_until,
            now,
            is_manager=credentials.identity.is_manager,
        )

    def trust(self, roots_pem: bytes) -> None:
        """Trust these roots from now on, and report this to the authority."""
        if self.credentials is None or self._renewer is None:
            return
        if roots_pem == self.credentials.source().roots_pem:
            return
        try:
            self.credentials.set_roots(roots_pem)
        except (ResourceExhaustedError, OSError) as error:
            # If this fails the session goes on, and the next one reports the roots again.
            log.warning("roots_not_stored", error=reason_of(error))
        except InvalidError as error:
            # Other nodes would not trust this node's own certificate: it has to be renewed first.
            log.warning("roots_not_taken", error=error.message)
            self._renewer.hurry()
        else:
            self._renewer.confirm()

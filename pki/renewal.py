"""When a node renews its certificate, and the loop that renews it.

A certificate is renewed at a random point between 50 and 80 % of its lifetime. Thus nodes that
joined at the same time do not renew at the same time, and a cluster that has no leader for a while
still has time to recover. The lifetime counts from the moment of issue, although a certificate
begins an hour earlier. A renewal that failed is repeated after 5 s; the pause doubles up to an
hour.

A renewal consists of two calls to the authority. The first sends a certificate request and returns
the certificate. The second, after the certificate is stored, shows it to the authority, which then
knows that the node uses it. A change of the cluster's root certificate waits for the second call of
every node, because the answer to the first may have been lost.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable

import structlog

from pki.clocks import BACKDATE_SECONDS, explain_slow_clock
from pki.credentials import NodeCredentials
from pki.identity import read_identity
from proto.access.csr import new_key_and_csr
from proto.clock import Clock
from proto.errors import SwarmError, UnavailableError
from proto.system.backoff import add_jitter, compute_pause
from proto.system.storedtimes import find_due_time
from proto.system.waiting import until_clock_jumps, until_first
from proto.text import time_of_day

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# Source: swarmkit ca/config.go (CertLowerRotationRange, CertUpperRotationRange).
LIFE_MIN = 0.5
LIFE_MAX = 0.8
# When the cluster's root changes, managers open their port anew, and whoever asked just then asks
# again. SwarmKit waits 5 s (ca/renewer.go), which a change of the root then waits for as well.
RETRY_SECONDS_MIN = 0.25
RETRY_SECONDS_MAX = 3_600.0
# Timers and the time of day drift apart, so the latter is looked at again this often.
SLEEP_SECONDS_MAX = 600.0

Request = Callable[[bytes], Awaitable[tuple[bytes, bytes]]]
"""Sends a certificate request, or the node's present certificate, to the leader's authority.

It returns the new certificate with its intermediate ones (b"" if a certificate was sent), and the
root certificates.
"""


def renewal_time(valid_from: float, valid_until: float, rng: random.Random) -> float:
    """Draw the moment at which a certificate is renewed; all times are seconds since the epoch."""
    issued = min(valid_from + BACKDATE_SECONDS, valid_until)
    return issued + rng.uniform(LIFE_MIN, LIFE_MAX) * (valid_until - issued)


def retry_seconds(failures: int, rng: random.Random) -> float:
    """Return the pause after a number of failures in a row: 0.25 s, doubling up to an hour.

    The pause is shortened at random by up to a fifth, but not below 0.25 s, so that nodes that
    failed together do not try again together.
    """
    assert failures >= 1
    pause = compute_pause(failures - 1, RETRY_SECONDS_MIN, RETRY_SECONDS_MAX)
    return max(add_jitter(pause, rng, 0.2), RETRY_SECONDS_MIN)


class Renewer:
    """Renews this node's certificate in time; each node has one renewer, whatever its role."""

    def __init__(
        self, credentials: NodeCredentials, request: Request, *, clock: Clock, rng: random.Random
    ) -> None:
        """Prepare to renew `credentials` by way of `request`; `run` starts the loop."""
        self._credentials = credentials
        self._request = request
        self._clock = clock
        self._rng = rng
        self._woken = asyncio.Event()
        self._is_hurried = False
        self._renewing = asyncio.Lock()
        # The certificate is stored, but the authority was not told yet.
        self._is_unconfirmed = False
        self._due = self._pause_seconds = 0.0
        self._failing_since = 0.0
        self._reason = ""

    def hurry(self) -> None:
        """Renew as soon as possible, because the cluster's root or this node's role has changed."""
        self._is_hurried = True
        self._woken.set()

    def confirm(self) -> None:
        """Tell the authority soon what this node holds and trusts: the roots changed."""
        self._is_unconfirmed = True
        self._due = self._clock.wall()
        self._woken.set()

    async def renew_now(self) -> None:
        """Renew the certificate once, outside the loop.

        Raises:
            SwarmError: the renewal failed. The old certificate stays, unless only the second call
                failed.
        """
        await self._renew()

    async def renew_if(self, is_needed: Callable[[], bool]) -> None:
        """Renew the certificate if that is still needed once a renewal under way has ended.

        The loop in `run` shows the new certificate to the authority afterwards.

        Raises:
            SwarmError: the renewal failed; the old certificate stays.
        """
        async with self._renewing:
            if not is_needed():
                return
            await self._replace()
        self._due = self._clock.wall()
        self._woken.set()

    @property
    def trouble(self) -> str:
        """A message that renewals fail, since when and why; "" if the last one succeeded."""
        if not self._reason:
            return ""
        return (
            "waiting for a new certificate of this node since "
            f"{time_of_day(self._failing_since)} ({self._reason})"
        )

    async def run(self) -> None:
        """Renew the certificate whenever it is due, until this task is cancelled."""
        failures = 0
        self._due = self._draw()
        while True:
            await self._wait()
            is_hurried, self._is_hurried = self._is_hurried, False
            self._woken.clear()
            held = self._credentials.source()
            try:
                await (self._show() if self._is_unconfirmed and not is_hurried else self._renew())
            except SwarmError as error:
                failures += 1
                # What was asked for is still to be done, unless only the call after it has failed.
                self._is_hurried |= is_hurried and self._credentials.source() is held
                self._failing_since = self._failing_since or self._clock.wall()
                self._reason = error.message
                pause = self._pause_seconds = self._pause(failures)
                self._due = self._clock.wall() + pause
                # What was refused, unlike what did not arrive, would be refused again.
                self._is_unconfirmed = self._is_unconfirmed and isinstance(error, UnavailableError)
                log.warning(
                    "certificate_not_renewed",
                    error=error.message,
                    failures=failures,
                    retry_seconds=round(pause),
                )
            else:
                failures = 0
                self._failing_since, self._reason = 0.0, ""
                self._due = self._draw()

    def _pause(self, failures: int) -> float:
        """Return the seconds to the next attempt, which is made at the certificate's end at latest.

        From then on there may be another way to get a certificate.
        """
        pause = retry_seconds(failures, self._rng)
        rest = self._credentials.identity.valid_until - self._clock.wall()
        return min(pause, max(rest, RETRY_SECONDS_MIN)) if rest > 0 else pause

    def _draw(self) -> float:
        valid_until = self._credentials.identity.valid_until
        return renewal_time(self._credentials.valid_from, valid_until, self._rng)

    async def _wait(self) -> None:
        """Wait until the renewal is due or was asked for, or the certificate is not valid yet.

        The last happens when the clock was ahead while the certificate was issued, and is then set
        back: no other node accepts the certificate any more. A clock that is behind is no reason.
        """
        was_valid = self._credentials.is_valid_at(self._clock.wall())
        while not self._woken.is_set():
            now = self._clock.wall()
            rest = (
                find_due_time(self._due, self._pause_seconds, now) if self._reason else self._due
            ) - now
            is_early = was_valid and now < self._credentials.valid_from
            roots_pem = self._credentials.source().roots_pem
            if rest <= 0 or (is_early and not explain_slow_clock(roots_pem, now)):
                return
            try:
                async with asyncio.timeout(min(rest, SLEEP_SECONDS_MAX)):
                    await until_first(self._woken.wait(), until_clock_jumps(self._clock))
            except TimeoutError:
                continue

    async def _renew(self) -> None:
        async with self._renewing:
            await self._replace()
        # This second call may take long, and is made without the lock: the certificate can be used.
        await self._show()

    async def _replace(self) -> None:
        key_pem, csr_pem = new_key_and_csr(self._credentials.identity.node_id)
        certificate_pem, roots_pem = await self._request(csr_pem)
        if read_identity(certificate_pem).valid_until <= self._clock.wall():
            raise UnavailableError(
                "the new certificate has already expired, so the leader's clock is behind or this "
                "node's is ahead: set the clocks (timedatectl set-ntp true)"
            )
        # Replacing the files blocks for the disk.
        await asyncio.to_thread(
            self._credentials.replace,
            certificate_pem=certificate_pem,
            key_pem=key_pem,
            roots_pem=roots_pem,
        )
        self._is_unconfirmed = True
        self._due = self._draw()
        identity = self._credentials.identity
        log.info("certificate_renewed", role=identity.role, valid_until=round(identity.valid_until))

    async def _show(self) -> None:
        """Show the authority the certificate that is now held."""
        # The roots in the answer are ignored: the node's session may have received newer ones.
        await self._request(self._credentials.source().certificate_pem)
        self._is_unconfirmed = False

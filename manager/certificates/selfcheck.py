"""Decides when a host's name has begun to lead to the cluster, so that an order is worth trying.

A self-check can only bring an order forward. It may fail for ever although the ACME server gets
through, as behind a CDN, and pass for ever although the server does not, as with split DNS.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from manager.certificates.hosts import Source, managed
from manager.certificates.settings import issuer_settings
from manager.store import Transaction, View
from proto.objects.certificates import AcmeRetry
from proto.routing.issuer import ACME
from proto.system.backoff import Backoff

SELF_CHECK_SECONDS = 60.0
PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX = 600.0, 86_400.0
"""The growing pause between the early orders for a name that keeps coming and going."""
_FAILURES_KEPT = 1
_QUICK_FAILURES = 2
"""After up to so many failures, the schedule itself repeats an order within two minutes."""


def list_failing_hosts(view: View, sources: Mapping[str, Source]) -> list[str]:
    """Return the hosts with HTTP-01 whose last order has failed."""
    settings = issuer_settings(view)
    hosts = (host for host, source in sources.items() if source == Source(ACME))
    rows = (managed(view, ACME, host) for host in hosts if not settings.uses_dns(host))
    return [row.host for row in rows if row is not None and row.retry.failures]


class NameHistory:
    """What the self-checks of one failing host have found in this term."""

    def __init__(self) -> None:
        """Begin without a result."""
        self._has_led_here: bool | None = None
        self._pauses = Backoff(PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX)
        self._paused_until = 0.0

    def is_order_due(self, retry: AcmeRetry, now: float, *, leads_here: bool) -> bool:
        """Record a result; tell whether to order at once. `now` is monotonic."""
        # The name may have changed while another manager was the leader.
        may_be_new = self._has_led_here is None and retry.failures > _QUICK_FAILURES
        if not leads_here or not (self._has_led_here is False or may_be_new):
            self._has_led_here = leads_here
            return False
        return now >= self._paused_until and retry.reason == "rejected"

    def record_order(self, now: float) -> None:
        """Record that the backoff was ended."""
        self._has_led_here, self._paused_until = True, now + self._pauses.next_seconds()


def end_backoff(tx: Transaction, host: str) -> None:
    """Have a rejected order repeated at once. A server's `Retry-After` stays in force.

    The backoff begins again, since the ACME server's resolver may still have the former address.
    """
    row = managed(tx, ACME, host)
    if row is not None and row.retry.reason == "rejected":
        retry = replace(row.retry, retry_at=0.0, failures=_FAILURES_KEPT)
        tx.update(replace(row, retry=retry))

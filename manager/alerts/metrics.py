"""The alerts as a metric, on which the shipped Prometheus rules are built."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from manager.store import View
from manager.store.silences import find_silence_end
from proto.monitoring.metrics import Family, Sample
from proto.objects import Alert, AlertSilence


def build_alert_family(view: View, local_alerts: Iterable[Alert], now: float) -> Family:
    """Return the alerts that a channel of the whole cluster gets."""
    silences = view.table(AlertSilence)
    counts = Counter(
        (row.rule, row.subject, row.severity)
        for row in (*view.table(Alert), *local_alerts)
        if not (row.resolved_at or row.is_for_team or find_silence_end(silences, row, now))
    )
    return Family(
        "swarm_alerts",
        "gauge",
        "The alerts that are neither resolved nor silenced.",
        [
            Sample(count, {"rule": rule, "object": subject, "severity": severity})
            for (rule, subject, severity), count in sorted(counts.items())
        ],
    )

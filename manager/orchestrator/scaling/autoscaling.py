"""Decides how many replicas a service has that is scaled by what its tasks use. Pure.

The need is what all tasks use together, divided by what one of them is to use. It has to have been
there for a while (`up` and `down` of the rule): a service gets as many more tasks as every
measurement within the window asked for, and loses only those that none asked for. A service whose
tasks use about what they should stays as it is.

Nobody knows what a task uses that has just begun, or whose node has not reported for a while. Such
a task counts as idle when more replicas are asked for, and as busy when fewer are: **without a
recent report about each task, a service is never scaled down**. A window begins anew with each
leader, for the same reason.

Source of the formula and the tolerance: the documentation of Kubernetes' horizontal autoscaler.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Sequence

import msgspec

from proto.monitoring.usage import TaskUsage
from proto.objects import NANOSECONDS, ResourceRequirements
from proto.services.autoscaling import ScalingRule

TOLERANCE = 0.1
"""By which part the use may differ from what the rule wants until it matters."""


class Verdict(msgspec.Struct, frozen=True):
    """How many replicas a service is to have now, and why, in a sentence for its users."""

    replicas: int
    reason: str


def share_of(usage: TaskUsage, rule: ScalingRule, resources: ResourceRequirements) -> float:
    """Return how much a task uses of what it is to use: 1 is just right, 2 twice as much.

    Percentages are of what the task reserves, or else of its limit, or else of one CPU. Of several
    resources the one counts that is short first.
    """
    reserved, limits = resources.reservations, resources.limits
    cpus = reserved.nano_cpus or limits.nano_cpus or NANOSECONDS
    memory = reserved.memory_bytes or limits.memory_bytes
    shares = [0.0]
    if rule.cpu:
        shares.append(usage.nano_cpus / cpus / rule.cpu)
    if rule.memory and memory:
        shares.append(usage.memory_bytes / memory / rule.memory)
    return max(shares)


class ScalingWindow:
    """The needs of one service within the last minutes."""

    def __init__(self, rule: ScalingRule) -> None:
        """Begin without measurements."""
        self.rule = rule
        self._needs: deque[tuple[float, int]] = deque()
        self._began: float | None = None

    def judge(self, replicas: int, shares: Sequence[float | None], now: float) -> Verdict:
        """Take a measurement, and return how many replicas the service is to have.

        Args:
            replicas: how many it has.
            shares: for each of its tasks what `share_of` returns; None if that is not known.
            now: seconds on a clock that is never set.
        """
        rule = self.rule
        within = rule.within(replicas)
        if within != replicas:
            return Verdict(
                within, f"the replica count must be between {rule.least} and {rule.most}"
            )
        known = [share for share in shares if share is not None]
        if not known:
            self._began = None
            self._needs.clear()
            return Verdict(replicas, "no recent resource usage reported for its tasks")
        total, mean = sum(known), sum(known) / len(known)
        need = replicas if abs(mean - 1) <= TOLERANCE else math.ceil(total - 1e-9)
        has_all = len(known) == len(shares) == replicas
        if not has_all:
            need = max(need, replicas)
        need = rule.within(need)
        self._note(need, now)
        use = f"its tasks use {mean:.0%} of the target"
        if not has_all:
            use = f"{use}, based on partial metrics ({len(known)} of {replicas})"
        return self._within_windows(replicas, need, use, now)

    def _note(self, need: int, now: float) -> None:
        if self._began is None:
            self._began = now
        self._needs.append((now, need))
        longest = max(self.rule.up_seconds, self.rule.down_seconds)
        while self._needs[0][0] < now - longest:
            self._needs.popleft()

    def _within_windows(self, replicas: int, need: int, use: str, now: float) -> Verdict:
        """Return the number on which all measurements within the window agree."""
        assert self._began is not None
        if need == replicas:
            return Verdict(replicas, use)
        is_more = need > replicas
        seconds = self.rule.up_seconds if is_more else self.rule.down_seconds
        recent = [one for at, one in self._needs if at >= now - seconds]
        agreed = min(recent) if is_more else max(recent)
        is_agreed = agreed > replicas if is_more else agreed < replicas
        if now - self._began >= seconds and is_agreed:
            return Verdict(agreed, f"{use}, for {seconds:g} s")
        return Verdict(replicas, f"{use}; scaling to {need} tasks if this lasts for {seconds:g} s")

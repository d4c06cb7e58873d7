"""Decides when a node repeats what has failed. Pure.

Pauses double up to a maximum. Changes of role have a lower maximum, so that a node soon notices if
a change was taken back.
"""

from __future__ import annotations

from proto.system.backoff import grow_pause

OPEN_SECONDS, OPEN_SECONDS_MAX = 2.0, 60.0
ROLE_SECONDS, ROLE_SECONDS_MAX = 1.0, 8.0


class RetrySchedule:
    """The time of the next attempt, and the pause after it.

    Attributes:
        due: when the next attempt is made; None if none is planned.
    """

    def __init__(self) -> None:
        """Plan no attempt."""
        self.due: float | None = None
        self._pause, self._pause_max = OPEN_SECONDS, OPEN_SECONDS_MAX
        # The first pause before a store that broke soon after it was opened is opened again.
        self._broken_pause = 0.0

    def cancel(self) -> None:
        """Cancel the planned attempt; the next failure is followed by a short pause again."""
        self.due = None
        self._pause, self._pause_max = OPEN_SECONDS, OPEN_SECONDS_MAX

    def hurry(self, now: float) -> None:
        """Try at once, with short pauses afterwards, because the node has to change its role."""
        self.due = now
        self._pause, self._pause_max = ROLE_SECONDS, ROLE_SECONDS_MAX

    @property
    def is_hurried(self) -> bool:
        """Whether an attempt is planned by `hurry`."""
        return self.due is not None and self._pause_max == ROLE_SECONDS_MAX

    def retry(self, now: float) -> None:
        """Plan an attempt after a pause; the next pause is longer."""
        self.due = now + self._pause
        self._pause = grow_pause(self._pause, 0, self._pause_max)

    def reopen(self, now: float, *, since: float) -> None:
        """Plan to open a store again that broke; the pause grows if it had just been opened.

        Args:
            now: when it broke.
            since: when it was opened.
        """
        has_lasted = now - since > OPEN_SECONDS_MAX
        self._broken_pause = grow_pause(
            0 if has_lasted else self._broken_pause, OPEN_SECONDS, OPEN_SECONDS_MAX
        )
        self._pause, self._pause_max = self._broken_pause, OPEN_SECONDS_MAX
        self.retry(now)

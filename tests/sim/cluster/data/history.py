"""What a volume must contain. Its content is a list of writes, each of which is unique."""

import math
from dataclasses import dataclass
from typing import NamedTuple


class _State(NamedTuple):
    """A restore or a promotion has happened between `earliest` and `since`, when it showed."""

    since: float
    content: bytes
    earliest: float


@dataclass(eq=False)
class Restore:
    """A command that may replace the content once, with any that `accepts`."""

    accepts: object
    position: int


def is_one_moment(periods, others):
    """Tell whether two results of `History.list_periods` overlap."""
    return any(a < d and c < b for a, b in periods for c, d in others)


class History:
    """The acknowledged states of one volume.

    Attributes:
        restores: those that were asked for, and have not been seen to happen.
        loss_seconds: what the promotions since the last write may have lost; None without any.
        replaced: the contents that restores and promotions have put aside, and must have kept.
    """

    def __init__(self, name, clock):
        self.name, self._clock = name, clock
        self._states, self._found = [_State(0.0, b"", 0.0)], []
        self.restores, self.replaced, self.loss_seconds = [], [], None

    @property
    def content(self):
        return self._states[-1].content

    def acknowledge(self, content):
        self._states.append(_State(self._clock(), content, self._clock()))

    def list_periods(self, content):
        """Return the starts and ends of the times in which the volume had a content."""
        ends = [*(state.since for state in self._states[1:]), math.inf]
        pairs = zip(self._states, ends, strict=True)
        return [(state.earliest, end) for state, end in pairs if state.content == content]

    def measure_loss(self, content):
        """Return the seconds of acknowledged writes that a content lacks."""
        periods = self.list_periods(content)
        return self._states[-1].since - periods[-1][1] if periods else math.inf

    def _is_allowed_loss(self, content):
        return self.loss_seconds is not None and self.measure_loss(content) <= self.loss_seconds

    def could_have(self, content, start, but=None):
        """Tell whether a copy from after `start` may have a content, `but` for one restore."""
        return (
            any(start <= until for _, until in self.list_periods(content))
            or any(restore.accepts(content) for restore in self.restores if restore is not but)
            or self._is_allowed_loss(content)
        )

    def allow_restore(self, accepts):
        self.restores.append(restore := Restore(accepts, len(self._found)))
        return restore

    def confirm_restore(self, restore, content):
        """Note that a restore has succeeded. Unless a task has seen it, the next one must."""
        if restore in self.restores:
            self.restores.remove(restore)
        if content not in self._found[restore.position :]:
            self._replace(content)

    def _replace(self, content):
        self.replaced.append(self.content)
        self._states.append(_State(self._clock(), content, self._states[-1].since))

    def explain(self, content):
        """Take what a task finds, and tell whether the manual allows it."""
        self._found.append(content)
        if content == self.content:
            return True
        if self._is_allowed_loss(content):
            self._replace(content)
        elif restore := next((r for r in self.restores if r.accepts(content)), None):
            self.restores.remove(restore)
            self._replace(content)
        return content == self.content

"""The steps of a rolling update: the label `swarm.update.steps`. Pure.

`1,pause,10%,10m,50%` means: one task is updated, and the update waits for a user; then a tenth of
all tasks, which have to run for ten minutes; then half of them, which have to run for the update's
monitoring time; then the others.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from proto.errors import InvalidError
from proto.parsing.units.durations import read_seconds

UPDATE_STEPS = "swarm.update.steps"
STEPS_MAX = 20
SECONDS_MAX = 7 * 86_400.0
PAUSE = "pause"

_SIZE = re.compile(r"([1-9][0-9]{0,5})(%?)", re.ASCII)
_ALL = 100


class UpdateStep(NamedTuple):
    """A part of the tasks that is updated before the others.

    Attributes:
        number: how many tasks have the new version after this step.
        is_share: whether `number` is a percentage of all tasks.
        seconds: how long they have to run before the next step; at least the monitoring time.
        is_pause: whether the update then waits for a user.
    """

    number: int
    is_share: bool = False
    seconds: float = 0.0
    is_pause: bool = False

    def size(self, task_count: int) -> int:
        """Return how many of a service's tasks have the new version after this step."""
        wanted = -(-task_count * self.number // _ALL) if self.is_share else self.number
        return min(wanted, task_count)


def update_steps(labels: Mapping[str, str]) -> tuple[UpdateStep, ...]:
    """Return the steps in a service's labels; `check_update_steps` refuses labels without sense."""
    return _parsed(labels.get(UPDATE_STEPS, "")) or ()


def check_update_steps(labels: Mapping[str, str]) -> None:
    """Refuse a label that does not name steps.

    Raises:
        InvalidError: the message has an example.
    """
    text = labels.get(UPDATE_STEPS, "")
    if text and _parsed(text) is None:
        raise InvalidError(
            f"the service label {UPDATE_STEPS} is {text[:60]!r}: use at most {STEPS_MAX} "
            "increasing task counts or percentages, each optionally followed by a duration or "
            "pause, such as 1,pause,10%,10m,50%"
        )


def _parsed(text: str) -> tuple[UpdateStep, ...] | None:
    steps: list[UpdateStep] = []
    for item in text.split(",") if text else ():
        word = item.strip()
        size = _SIZE.fullmatch(word)
        if size is not None:
            steps.append(UpdateStep(int(size[1]), is_share=bool(size[2])))
            continue
        seconds = read_seconds(word)
        if not steps or (word != PAUSE and not 0 < (seconds or 0) <= SECONDS_MAX):
            return None
        steps[-1] = steps[-1]._replace(
            is_pause=steps[-1].is_pause or word == PAUSE, seconds=seconds or steps[-1].seconds
        )
    for kind in (False, True):
        numbers = [step.number for step in steps if step.is_share is kind]
        if numbers != sorted(set(numbers)) or (kind and numbers and numbers[-1] > _ALL):
            return None
    return tuple(steps) if len(steps) <= STEPS_MAX else None

"""Reports what this node is waiting for, and since when, if that takes longer than a few seconds.

Operations that may wait for something outside run in a block of `Waits.on`. If a block takes longer
than `SHOWN_SECONDS`, the task for which it runs gets a message. If it does not belong to a task,
the message is one of the node's warnings. The blocks have their own time-outs.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator

from proto.clock import Clock
from proto.ids import TaskID
from proto.system.backoff import Backoff
from proto.text import time_of_day

SHOWN_SECONDS = 5.0
"""After how many seconds a wait is reported."""

REPEAT_SECONDS_MAX = 40.0
"""After how many seconds the reason is read again at most, as it may have changed. The first time
is sooner, and each pause is twice as long as the one before."""

NO_TASK = TaskID("")
OnMessage = Callable[[TaskID, str], None]


class Waits:
    """The operations that are waiting now."""

    def __init__(self, clock: Clock, on_message: OnMessage) -> None:
        """Begin without waiting operations.

        Args:
            clock: the clock for the times in messages.
            on_message: called with the ID of a task and a message, or "" when the wait is over.
        """
        self._clock = clock
        self._on_message = on_message
        self._shown: dict[object, str] = {}

    def sentences(self) -> tuple[str, ...]:
        """Return the messages of waits that do not belong to a task, oldest first."""
        return tuple(dict.fromkeys(self._shown.values()))

    @contextlib.contextmanager
    def on(self, task_id: TaskID, what: str | Callable[[], str]) -> Iterator[None]:
        """Report a block if it takes long.

        Args:
            task_id: the task for which it runs; `NO_TASK` if it does not belong to one.
            what: what the block is waiting for, to follow "waiting for" in the message. A function
                is called again from time to time.
        """
        since = self._clock.wall()
        loop = asyncio.get_running_loop()
        key, reported = object(), ""
        timer: asyncio.TimerHandle | None = None
        backoff = Backoff(SHOWN_SECONDS, REPEAT_SECONDS_MAX)

        def look() -> None:
            nonlocal reported, timer
            reason = what if isinstance(what, str) else what()
            sentence = f"waiting for {reason} since {time_of_day(since)}"
            timer = loop.call_later(backoff.next_seconds(), look)
            if sentence == reported:
                return
            reported = sentence
            if task_id == NO_TASK:
                self._shown[key] = sentence
            else:
                self._on_message(task_id, sentence)

        timer = loop.call_later(SHOWN_SECONDS, look)
        try:
            yield
        finally:
            if timer is not None:
                timer.cancel()
            self._shown.pop(key, None)
            if reported and task_id != NO_TASK:
                self._on_message(task_id, "")

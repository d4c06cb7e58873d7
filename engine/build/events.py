"""Holds a build's events until its client takes them."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Callable, Iterator

from proto.clock import SystemClock
from proto.errors import SwarmError
from worker.build.api import BuildEvent, StepFinished, StepOutput, StepStarted

OUTPUT_BYTES_MAX = 4 * 1024 * 1024
"""How much output may wait for a slow client. More is dropped, so that the build goes on."""
_DROPPED = b"\n[output dropped: the client reads too slowly]\n"


class Events:
    """The events of one build, each with its time."""

    def __init__(self) -> None:
        self._waiting: list[tuple[float, BuildEvent]] = []
        self._output_bytes = 0
        self._changed = asyncio.Event()
        self._is_closed = False
        self._own_steps = itertools.count(-1, -1)  # The builder's are not negative.

    def add(self, event: BuildEvent) -> None:
        """Add an event."""
        if isinstance(event, StepOutput):
            if self._output_bytes > OUTPUT_BYTES_MAX:
                return
            self._output_bytes += len(event.data)
            if self._output_bytes > OUTPUT_BYTES_MAX:
                event = StepOutput(step=event.step, data=_DROPPED)
        self._waiting.append((SystemClock().wall(), event))
        self._changed.set()

    @contextlib.contextmanager
    def step(self, text: str) -> Iterator[Callable[[str], None]]:
        """Report a step of the transport; provide a function that adds a line to its output."""
        step, failure = next(self._own_steps), "cancelled"
        self.add(StepStarted(step=step, text=text))
        try:
            yield lambda line: self.add(StepOutput(step=step, data=f"{line}\n".encode()))
            failure = ""
        except SwarmError as error:
            failure = error.message
            raise
        finally:
            self.add(StepFinished(step=step, error=failure))

    def close(self) -> None:
        """Let `take` end after the events that are waiting."""
        self._is_closed = True
        self._changed.set()

    async def take(self) -> list[tuple[float, BuildEvent]]:
        """Wait for events and return all that there are; none after the end."""
        while not self._waiting and not self._is_closed:
            self._changed.clear()
            await self._changed.wait()
        taken, self._waiting, self._output_bytes = self._waiting, [], 0
        return taken


def title_of(step: StepStarted) -> str:
    """Return the name of a step in the style of BuildKit, such as `[build 2/5] RUN make`."""
    position = f"{step.number}/{step.total}" if step.number else ""
    label = " ".join(filter(None, (step.stage, position)))
    return f"[{label}] {step.text}" if label else step.text

"""Writes the progress of a build to standard error."""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Iterable, Mapping
from typing import Any, Self

from cli.build.progress import Display, PlainDisplay, TerminalDisplay
from proto.clock import SystemClock

REDRAW_SECONDS = 0.1
MODES = ("auto", "plain", "tty", "quiet", "none")


class Reporter:
    """Shows one build. Those of several threads write whole lines, and can share the output."""

    def __init__(
        self, mode: str = "plain", prefix: str = "", *, explains_cache: bool = False
    ) -> None:
        """Choose the display by one of `MODES`; `prefix` begins each line unless it is `tty`."""
        is_terminal = sys.stderr.isatty() and os.environ.get("TERM") != "dumb"
        self._display: Display
        if mode == "tty" or (mode == "auto" and is_terminal):
            has_colours = not os.environ.get("NO_COLOR")
            self._display = TerminalDisplay(explains_cache=explains_cache, has_colours=has_colours)
        else:
            kind = Display if mode in {"quiet", "none"} else PlainDisplay
            self._display = kind(prefix, explains_cache=explains_cache)
        self._lock = threading.Lock()
        self._has_ended = threading.Event()
        self._lines = ""
        self._clock_offset = 0.0

    def __enter__(self) -> Self:
        if isinstance(self._display, TerminalDisplay):
            self._measure(self._display)
            threading.Thread(target=self._keep_drawing, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._has_ended.set()
        self._draw()

    def show(self, events: Iterable[Mapping[str, Any]]) -> None:
        """Show events of the builder."""
        with self._lock:
            for event in events:
                self._lines += self._display.show(event)
                self._clock_offset = event["Time"] - SystemClock().monotonic()
        if not isinstance(self._display, TerminalDisplay):
            self._draw()

    def _keep_drawing(self) -> None:
        while not self._has_ended.wait(REDRAW_SECONDS):
            self._draw()

    @staticmethod
    def _measure(display: TerminalDisplay) -> None:
        if sys.stderr.isatty():
            columns, rows = os.get_terminal_size(sys.stderr.fileno())
            display.columns, display.rows = columns or display.columns, rows or display.rows

    def _draw(self) -> None:
        with self._lock:
            text, self._lines = self._lines, ""
            if isinstance(self._display, TerminalDisplay):
                self._measure(self._display)
                now = SystemClock().monotonic() + self._clock_offset
                text = self._display.redraw(text, None if self._has_ended.is_set() else now)
            if text:
                sys.stderr.write(text)
                sys.stderr.flush()

"""Turns the events of a build into text: plain lines, or a display for a terminal. Pure."""

from __future__ import annotations

import binascii
import re
from collections import deque
from collections.abc import Mapping
from typing import Any, override

from cli.output.tables import ellipsis, text_width
from proto.text import decode_text, printable

TAIL_LINES = 5
"""How many lines of a running step's output a terminal shows."""
LINE_BYTES_MAX = 16 * 1024
"""The length at which output without a line break is shown anyway."""
_EXCERPT_CHARACTERS_MAX = 200
_ESCAPE_SEQUENCE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")
_ERASE_BELOW, _DIM, _RED, _RESET = "\x1b[J", "\x1b[2m", "\x1b[31m", "\x1b[0m"


class Step:
    """A step that has begun."""

    def __init__(self, number: int, name: str, started: float) -> None:
        self.number = number
        self.name = printable(name.partition("\n")[0])
        self.started = started
        self.tail: deque[str] = deque(maxlen=TAIL_LINES)
        self._rest = b""

    def lines_of(self, data: bytes) -> list[str]:
        """Return the lines that some output completes; no data completes the last one."""
        *lines, self._rest = (self._rest + data).split(b"\n")
        if self._rest and (not data or len(self._rest) > LINE_BYTES_MAX):
            lines.append(self._rest)
            self._rest = b""
        shown = [_visible(line) for line in lines]
        self.tail.extend(shown)
        return shown


def _visible(line: bytes) -> str:
    """Return what a terminal would be left with, without letting the text control it."""
    text = line.decode(errors="replace").rstrip("\r").rpartition("\r")[2]
    return printable(_ESCAPE_SEQUENCE.sub("", text).expandtabs())


class Display:
    """Follows the steps of a build and shows only warnings; subclasses show more."""

    def __init__(self, prefix: str = "", *, explains_cache: bool = False) -> None:
        """Begin without steps; each line begins with `prefix`."""
        self.prefix = prefix
        self.running: dict[int, Step] = {}
        self._explains_cache = explains_cache
        self._count = 0

    def show(self, event: Mapping[str, Any]) -> str:
        """Return the lines for an event."""
        return "".join(f"{self.prefix}{line}\n" for line in self._lines_of(event))

    def _lines_of(self, event: Mapping[str, Any]) -> list[str]:
        kind, time = event["Type"], event["Time"]
        if kind == "warning":
            return [f"WARNING: {printable(event['Text'])}"]
        if kind == "started" and not event["Metadata"]:
            self._count += 1
            started = self.running[event["Step"]] = Step(self._count, event["Name"], time)
            return self.started(started)
        step = self.running.get(event.get("Step", 0))
        if step is None or kind not in {"output", "finished"}:
            return []
        seconds = max(0.0, time - step.started)
        if kind == "output":
            data = binascii.a2b_base64(event["Data"])
            return self.output(step, step.lines_of(data), seconds) if data else []
        del self.running[event["Step"]]
        lines = self.output(step, step.lines_of(b""), seconds)
        result = "ERROR" if event["Error"] else "CACHED" if event["Cached"] else "DONE"
        miss = event["CacheMiss"] if self._explains_cache else ""
        reasons = [f"cache miss: {printable(miss)}"] if miss else []
        result = "CANCELED" if event["Error"] == "cancelled" else result
        return lines + self.finished(step, result, seconds, reasons)

    def started(self, step: Step) -> list[str]:
        """Return the lines for the start of a step."""
        del step
        return []

    def output(self, step: Step, lines: list[str], seconds: float) -> list[str]:
        """Return the lines for the output of a step."""
        del step, lines, seconds
        return []

    def finished(self, step: Step, result: str, seconds: float, reasons: list[str]) -> list[str]:
        """Return the lines for the end of a step; `reasons` say why it was not cached."""
        del result, seconds
        return [f"{step.name}: {reason}" for reason in reasons]


class PlainDisplay(Display):
    """Prints everything, with the step's number before each line."""

    @override
    def started(self, step: Step) -> list[str]:
        return [f"#{step.number} {step.name}"]

    @override
    def output(self, step: Step, lines: list[str], seconds: float) -> list[str]:
        return [f"#{step.number} {seconds:.3f} {line}" for line in lines]

    @override
    def finished(self, step: Step, result: str, seconds: float, reasons: list[str]) -> list[str]:
        last = f"{result} {seconds:.1f}s" if result == "DONE" else result
        return [f"#{step.number} {line}" for line in (*reasons, last)]


class TerminalDisplay(Display):
    """Prints a line for each finished step, and redraws the running ones below them."""

    def __init__(self, *, explains_cache: bool = False, has_colours: bool = True) -> None:
        super().__init__(explains_cache=explains_cache)
        self.columns, self.rows = 80, 24
        self._has_colours = has_colours
        self._drawn = 0

    def _row(self, text: str, seconds: float) -> str:
        time = f" {seconds:.1f}s"
        width = max(1, self.columns - 1 - len(time))
        text = ellipsis(f" => {text}", width)
        return text + " " * (width - text_width(text)) + time

    def _painted(self, text: str, colour: str) -> str:
        return f"{colour}{text}{_RESET}" if self._has_colours else text

    @override
    def finished(self, step: Step, result: str, seconds: float, reasons: list[str]) -> list[str]:
        row = self._row(step.name if result == "DONE" else f"{result} {step.name}", seconds)
        row = self._painted(row, _RED) if result == "ERROR" else row
        return [row, *(f"    {reason}" for reason in reasons)]

    def redraw(self, lines: str, now: float | None) -> str:
        """Return what prints lines above the running steps; without a time, these are erased.

        `now` is on the builder's clock.
        """
        rows = []
        for step in self.running.values() if now is not None else ():
            rows.append(self._row(step.name, max(0.0, (now or 0.0) - step.started)))
            width = max(1, self.columns - 1)
            rows += [self._painted(ellipsis(f"    {line}", width), _DIM) for line in step.tail]
        del rows[max(1, self.rows - 1) :]
        erase = f"\x1b[{self._drawn}F{_ERASE_BELOW}" if self._drawn else ""
        self._drawn = len(rows)
        return erase + lines + "".join(f"{row}\n" for row in rows)


def excerpt(name: str, dockerfile: bytes, first: int, last: int) -> str:
    """Return the lines around a failed instruction, which is marked."""
    lines = decode_text(dockerfile, "replace").split("\n")
    rule = "-" * 20
    rows = [
        f"{number:4} | {'>>>' if first <= number <= last else '   '} "
        f"{printable(lines[number - 1].rstrip().expandtabs(), _EXCERPT_CHARACTERS_MAX)}".rstrip()
        for number in range(max(1, first - 2), min(len(lines), last + 2, first + 20) + 1)
    ]
    return "\n".join([f"{name}:{first}", rule, *rows, rule, ""])

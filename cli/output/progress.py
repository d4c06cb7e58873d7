"""Shows lines of progress, which change in place on a terminal. Pure.

Each call returns the text to write by `Console.control`. If the output is no terminal, each changed
line is written below the others, and progress bars are left out, so that a log file stays short.
"""

from __future__ import annotations

from cli.output.convergence import Line
from proto.text import CUT_MARK, printable

_CLEAR = "\x1b[2K\r"


class ProgressDisplay:
    """Remembers the lines that were shown, and their places on the terminal."""

    def __init__(self, *, is_terminal: bool) -> None:
        """Begin without a line."""
        self._is_terminal = is_terminal
        self._rows: dict[str, int] = {}
        self._last: dict[str, str] = {}
        self._height = 0

    def show(self, line: Line) -> str:
        """Return the text to write so that a line is shown."""
        said = line.text
        if self._is_terminal and 0 < line.width_max < len(said):
            said = said[: line.width_max - 1] + CUT_MARK
        text = printable(f"{line.name}: {said}" if line.name else said)
        if not self._is_terminal:
            if line.is_bar or not line.text.strip() or self._last.get(line.name) == text:
                return ""
            self._last[line.name] = text
            return text + "\n"
        if not line.name:
            self._height += 1
            return f"{_CLEAR}{text}\n"
        row = self._rows.get(line.name)
        if row is None:
            self._rows[line.name] = self._height
            self._height += 1
            return f"{_CLEAR}{text}\n"
        up = self._height - row
        return f"\x1b[{up}A{_CLEAR}{text}\x1b[{up}B\r"

"""The log of a deployment while it runs."""

from __future__ import annotations

from collections.abc import Iterable

from manager.git.deployments import LOG_CHARACTERS_MAX, Commit, Progress
from proto.text import printable_lines

MASKED_CHARACTERS_MIN = 4
"""Shorter lines of secrets are not masked, which would garble the log and give them away."""


class Log:
    """Keeps the end of the output, without the values of secrets and the path of the checkout."""

    def __init__(self, root: str, secrets: Iterable[str]) -> None:
        """Begin empty."""
        lines = {line.strip() for secret in secrets for line in secret.splitlines()}
        masked = (line for line in lines if len(line) >= MASKED_CHARACTERS_MIN)
        self._secrets = sorted(masked, key=lambda line: (-len(line), line))
        self._root = root
        self._unfinished = b""
        self.progress = Progress()

    def clean(self, text: str) -> str:
        """Return a text as it may be stored."""
        for secret in self._secrets:
            text = text.replace(secret, "***")
        if self._root:
            text = text.replace(f"{self._root}/", "").replace(self._root, ".")
        return printable_lines(text)

    def feed(self, data: bytes) -> None:
        """Add output; b"" is its end. A line waits for its end, so that no secret is split."""
        lines, mark, self._unfinished = (self._unfinished + data).rpartition(b"\n")
        if self._unfinished and (not data or len(self._unfinished) > LOG_CHARACTERS_MAX):
            lines, mark, self._unfinished = lines + mark + self._unfinished, b"\n", b""
        if mark:
            self.add(lines.decode(errors="replace"))

    def add(self, line: str) -> None:
        """Add a line."""
        text = f"{self.progress.log}{self.clean(line)}\n"
        dropped = max(0, len(text) - LOG_CHARACTERS_MAX)
        offset = self.progress.offset + dropped
        self.progress = self.progress._replace(log=text[dropped:], offset=offset)

    def note_commit(self, commit: Commit) -> None:
        """Add the commit that was fetched."""
        self.progress = self.progress._replace(commit=commit)
        self.add(f"Commit {commit.id} by {commit.author}: {commit.subject}")

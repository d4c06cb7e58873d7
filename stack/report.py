"""Collects the errors and warnings about a stack's files, and counts their size. Pure."""

from __future__ import annotations

from typing import Any

from proto.errors import InvalidError

VALUES_MAX = 500_000
"""How many values a stack may have, in all its files and after everything is expanded: aliases,
`extends`, `include`, port ranges and env files."""
CHARACTERS_PER_VALUE = 34
"""For each so many characters a text counts as one value more, so the limit is also 16 MiB."""
PROBLEMS_MAX = 100
_SERVICES_SHOWN = 3
TOO_MANY = f"there are more than {VALUES_MAX} values"


class LimitError(InvalidError):
    """A file is too large or too deep. Reading ends at once."""


class LoadError(InvalidError):
    """Files have mistakes; the message has a line for each.

    Attributes:
        problems: the mistakes.
        manifest: what could be read of them.
    """

    def __init__(self, problems: list[str], manifest: dict[str, Any] | None = None) -> None:
        """Create the error."""
        super().__init__("\n".join(problems))
        self.problems = problems
        self.manifest = manifest or {"services": {}}


class Report:
    """What is to be said about all files of one stack.

    Attributes:
        problems: the errors, in the order in which they were found.
        warnings: the same for warnings.
        ignored: the keys that have no effect, each with a remark.
        values_left: how many more values the files may have.
        is_compose: whether the files are read with Docker Compose's meaning.
    """

    def __init__(self, *, is_compose: bool = False) -> None:
        """Begin with nothing to say."""
        self.problems: dict[str, None] = {}
        self.warnings: dict[str, None] = {}
        self.ignored: dict[str, str] = {}
        self.values_left = VALUES_MAX
        self.is_compose = is_compose
        self._differences: dict[str, set[str]] = {}

    def add(self, error: InvalidError) -> None:
        """Record an error, so that reading can go on.

        Raises:
            LimitError: it is one, or there are too many errors.
        """
        if isinstance(error, LimitError):
            raise error
        self.problems[error.message] = None
        if len(self.problems) >= PROBLEMS_MAX:
            raise LimitError(f"stopped after {PROBLEMS_MAX} errors")

    def warn(self, message: str) -> None:
        """Record a warning, once."""
        self.warnings[message] = None

    def note_difference(self, difference: str, service: str = "") -> None:
        """Record what would not be so with Compose's meaning; all of that is one warning."""
        if not self.is_compose:
            self._differences.setdefault(difference, set()).update([service] if service else ())

    def _describe_differences(self) -> list[str]:
        lines = ["this stack has the meaning of `docker stack`. Unlike with `swarm up`:"]
        for difference, services in self._differences.items():
            more = ", ..." if len(services) > _SERVICES_SHOWN else ""
            names = ", ".join(sorted(services)[:_SERVICES_SHOWN])
            lines.append(f"  - {difference} ({names}{more})" if names else f"  - {difference}")
        return ["\n".join(lines)] if self._differences else []

    def count(self, values: int, where: str) -> None:
        """Count values that the files stand for.

        Raises:
            LimitError: there are too many; the message begins with `where`.
        """
        self.values_left -= values
        if self.values_left < 0:
            raise LimitError(f"{where}: {TOO_MANY} in the stack, after everything is expanded")

    def lines(self) -> list[str]:
        """Return all warnings."""
        ignored = (f"{key} is ignored: {remark}" for key, remark in sorted(self.ignored.items()))
        return [*self.warnings, *ignored, *self._describe_differences()]

"""Errors that end a command. They hold the message to print and the exit code."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from proto.errors import SwarmError

FLAG_EXIT_CODE = 125
"""Docker's exit code for flags that cannot be parsed."""


class CommandError(SwarmError):
    """Ends the command with a message on standard error.

    Attributes:
        exit_code: the exit code of the program.
    """

    def __init__(self, message: str, exit_code: int = 1) -> None:
        """Make the error. If the message is empty, nothing is printed."""
        super().__init__(message)
        self.exit_code = exit_code


class UnreachableError(CommandError):
    """The daemon cannot be reached, or the connection to it has broken."""


class DeclinedError(CommandError):
    """The user has answered a question with no, so nothing was changed."""


class DaemonError(SwarmError):
    """The daemon answered with an error.

    Attributes:
        status: the HTTP status code.
        reason: the message that the daemon sent.
        consequences: the JSON of the harm for which it has refused a change.
    """

    def __init__(self, status: int, reason: str, consequences: Sequence[Any] = ()) -> None:
        """Make the error with the message that Docker's client prints."""
        super().__init__(f"Error response from daemon: {reason}")
        self.status = status
        self.reason = reason
        self.consequences = consequences

    @property
    def is_not_found(self) -> bool:
        """Whether the daemon answered that the object does not exist."""
        return self.status == 404  # noqa: PLR2004 -- HTTP's number


def joined(errors: list[SwarmError]) -> CommandError:
    """Return one error whose message has a line for each of these errors."""
    return CommandError("\n".join(error.message for error in errors))

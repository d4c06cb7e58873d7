"""The note in a task's status that it runs a local image because a pull has failed. Pure.

It is part of the status message, and not its error: managers treat a task with an error as faulty.
"""

from __future__ import annotations

_NOTE = "using the local image, because the pull failed: "


def with_pull_error(message: str, pull_error: str) -> str:
    """Add the note to a status message if there was an error."""
    return f"{message}: {_NOTE}{pull_error}" if pull_error else message


def pull_error_in(message: str) -> str:
    """Return the error in the note of a status message; "" if it has none."""
    return message.partition(_NOTE)[2]


def local_image_note(message: str) -> str:
    """Return the note in a status message; "" if it has none."""
    _, found, reason = message.partition(_NOTE)
    return found + reason

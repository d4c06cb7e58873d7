"""A connection to HAProxy's runtime API. It stays open, because a replaced process accepts none."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Sequence
from pathlib import Path

from proto.errors import RuntimeFailedError, reason_of

REPLY_SECONDS_MAX = 30.0
_REPLY_BYTES_MAX = 1 << 28
_PROMPT = b"\n> "
# With `severity-output number`, a message starts with its syslog level; 3 is "error".
_ERROR = re.compile(r"\[[0-3]\]: |Unknown command")


def is_error(reply: str) -> bool:
    """Tell whether HAProxy has refused a command."""
    return _ERROR.match(reply) is not None


class Control:
    """Sends commands in batches. A cancelled call leaves the connection usable."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._lock = asyncio.Lock()
        self._unread = 0

    @classmethod
    async def connect(cls, path: Path) -> Control:
        """Connect to a process, and wait until it answers.

        Raises:
            RuntimeFailedError: it does not.
        """
        directory = os.open(path.parent, os.O_PATH | os.O_CLOEXEC)
        try:
            # The whole path may be too long for a socket address.
            short = f"/proc/self/fd/{directory}/{path.name}"
            control = cls(*await asyncio.open_unix_connection(short, limit=_REPLY_BYTES_MAX))
        except OSError as error:
            raise RuntimeFailedError(f"cannot connect to HAProxy: {reason_of(error)}") from error
        finally:
            os.close(directory)
        try:
            await control.send(["prompt", "set severity-output number"])
        except BaseException:
            control.close()
            raise
        return control

    async def send(self, commands: Sequence[str]) -> list[str]:
        """Return the reply to each command.

        Raises:
            RuntimeFailedError: the process has ended, or does not answer.
        """
        async with self._lock:
            if self._writer.is_closing():
                raise RuntimeFailedError("the connection to HAProxy is closed")
            self._writer.write("".join(command + "\n" for command in commands).encode())
            self._unread += len(commands)
            replies = []
            try:
                while self._unread:
                    async with asyncio.timeout(REPLY_SECONDS_MAX):
                        reply = await self._reader.readuntil(_PROMPT)
                    self._unread -= 1
                    # HAProxy prompts with a plus sign for each line of a payload.
                    replies.append(reply[: -len(_PROMPT)].decode(errors="replace").lstrip("+ \n"))
            except (OSError, asyncio.IncompleteReadError) as error:
                self.close()
                why = reason_of(error) if isinstance(error, OSError) else "connection closed"
                raise RuntimeFailedError(f"HAProxy does not answer: {why}") from error
            return replies[len(replies) - len(commands) :]

    def close(self) -> None:
        """Close the connection at once."""
        self._writer.transport.abort()

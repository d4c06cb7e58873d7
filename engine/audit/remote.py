"""Reads the audit log of another manager through its API port.

The stream has the stored records, a `Notice` that these are complete, and then new records if the
reader follows. Empty lines show that the manager is still there.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping
from http import HTTPStatus
from urllib.parse import urlencode

import aiohttp
import msgspec

from engine.audit.log import Records
from engine.audit.record import Notice, Selection, record_in
from engine.consistency.leader import LeaderSession
from proto.errors import UnavailableError, reason_of
from proto.parsing.json_text import JsonError, decode_json
from proto.sessions.managers import ManagerPeer

NODE_PATH = "/audit/v1/node"
KEEPALIVE_SECONDS = 2.0
"""How often a node sends an empty line."""
SILENCE_SECONDS_MAX = 8.0
"""After this time without a line, a manager counts as unreachable."""


class _ErrorBody(msgspec.Struct):
    message: str = ""


async def remote_records(
    session: LeaderSession,
    headers: Mapping[str, str],
    manager: ManagerPeer,
    selection: Selection,
    *,
    follows: bool,
) -> Records:
    """Read the log of another manager.

    Raises:
        UnavailableError: it cannot be reached, rejects the request, or its stream breaks.
    """
    query = {
        "since": "" if selection.since is None else f"{selection.since.timestamp():.6f}",
        "user": selection.user,
        "follow": str(int(follows)),
    }
    path = f"{NODE_PATH}?{urlencode(query)}"
    asking = session.ask(manager, "GET", path, body=b"", headers=headers, is_pooled=False)
    try:
        async with contextlib.AsyncExitStack() as stack:
            async with asyncio.timeout(SILENCE_SECONDS_MAX):
                answer = await stack.enter_async_context(asking)
                if answer.status != HTTPStatus.OK:
                    raise UnavailableError(decode_json(await answer.read(), _ErrorBody).message)
            while line := await _next_line(answer.content):
                record = record_in(line)
                if record is None and (warning := decode_json(line, Notice).warning):
                    raise UnavailableError(warning)
                yield record
    except TimeoutError:
        raise UnavailableError("it does not respond") from None
    except aiohttp.ClientConnectorError as error:
        raise UnavailableError(f"cannot connect: {reason_of(error.os_error)}") from error
    except (aiohttp.ClientError, OSError, JsonError) as error:
        raise UnavailableError("the connection was lost") from error


async def _next_line(content: aiohttp.StreamReader) -> bytes:
    while True:
        async with asyncio.timeout(SILENCE_SECONDS_MAX):
            line = await content.readline()
        if line != b"\n":
            return line

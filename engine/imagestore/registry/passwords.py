"""Turns the name and password of a registry client into a session, by signing in at the leader."""

from __future__ import annotations

import asyncio
import hmac
from http import HTTPStatus
from weakref import WeakValueDictionary

import aiohttp
import msgspec
from aiohttp import web

from engine.convert.signin import WireSession
from engine.gate.call import CALL
from engine.gate.middleware import REFUSAL
from engine.http.requests import BACKEND, CLOCK, PEERS
from engine.nodes.forwarding.forward import FORWARDER, PAUSE_SECONDS_MAX
from manager.store import View
from proto.access.signin import CODE_REQUIRED
from proto.errors import TooManyRequestsError, UnauthorizedError, UnavailableError
from proto.objects import ApiToken
from proto.parsing.json_text import decode_json
from proto.world import draw_secret

REMEMBERED_MAX = 4096
PROVIDER_PASSWORD_SECONDS = 3600.0
"""How long an LDAP password counts without the server, which does not report a new one."""

_RETRY_SECONDS = 0.1
_JSON = {"Content-Type": "application/json"}


class _Message(msgspec.Struct, frozen=True):
    message: str = ""


class Passwords:
    """The sessions that passwords have opened through this manager.

    A client sends its password for each push and pull. Hashing it each time would be slow, and each
    new session would push out one of the user's others.
    """

    def __init__(self) -> None:
        """Begin without any."""
        self._key = draw_secret(32)
        self._sessions: dict[bytes, str] = {}
        self._locks: WeakValueDictionary[bytes, asyncio.Lock] = WeakValueDictionary()

    async def session(self, request: web.Request, name: str, password: str) -> ApiToken:
        """Return a session of the user with this password.

        Raises:
            UnauthorizedError: the password is wrong, or is not enough.
        """
        key = hmac.digest(self._key, msgspec.json.encode([name, password]), "sha256")
        backend = request.app[BACKEND]
        async with self._locks.setdefault(key, asyncio.Lock()):
            view, now = backend.control().view(), request.app[CLOCK].wall()
            session = view.tokens.get(self._sessions.get(key, ""))
            if session is None or not _still_counts(view, session, now):
                self._sessions.pop(key, None)
                session_id = await _sign_in(request, name, password, _provider_for(view, name))
                await backend.read_barrier()
                session = backend.control().view().tokens.get(session_id)
                if session is None:
                    raise UnauthorizedError("the session has just been ended: try again")
                self._sessions[key] = session_id
                if len(self._sessions) > REMEMBERED_MAX:
                    del self._sessions[next(iter(self._sessions))]
        return session


def _still_counts(view: View, session: ApiToken, now: float) -> bool:
    account = view.accounts.get(session.account_id)
    # A client asks for a token just before it needs one, so the session must not be about to end.
    if (
        account is None
        or account.totp_secret
        or now > (session.created_at + session.expires_at) / 2
    ):
        return False
    until = min(account.verified_until, session.created_at + PROVIDER_PASSWORD_SECONDS)
    return not account.provider_id or now < until


def _provider_for(view: View, name: str) -> str:
    """Return the LDAP provider of a user, or for an unknown name the only one; "" for none."""
    directories = {row.id: row.name for row in view.providers if row.kind == "ldap"}
    account = next(view.accounts.find("name", name), None)
    if account is not None:
        return directories.get(account.provider_id, "")
    return next(iter(directories.values())) if len(directories) == 1 else ""


async def _sign_in(request: web.Request, name: str, password: str, provider: str) -> str:
    """Sign in at the leader on behalf of the caller, and return the session's ID."""
    body = msgspec.json.encode({"Username": name, "Password": password, "Provider": provider})
    status, answer = await _ask_leader(request, body)
    if status == HTTPStatus.CREATED:
        return decode_json(answer, WireSession).i_d
    message = decode_json(answer, _Message).message
    if message == CODE_REQUIRED:
        message = "this account has a second factor: use an API token as the password"
    if status == HTTPStatus.TOO_MANY_REQUESTS:
        raise TooManyRequestsError(message)
    is_failure = status >= HTTPStatus.INTERNAL_SERVER_ERROR
    raise UnavailableError(message) if is_failure else UnauthorizedError(message)


async def _ask_leader(request: web.Request, body: bytes) -> tuple[int, bytes]:
    peers, reason = request.app[PEERS], "there is no leader"
    assert peers is not None
    try:
        async with asyncio.timeout(PAUSE_SECONDS_MAX):
            while not peers.is_majority_lost:
                if (leader := peers.leader()) is not None:
                    try:
                        async with request.app[FORWARDER].passed_on(
                            request[CALL],
                            leader,
                            "POST",
                            "/signin/v1/session",
                            body=body,
                            headers=_JSON,
                        ) as answer:
                            if REFUSAL not in answer.headers:
                                return answer.status, await answer.read()
                    except (aiohttp.ClientError, OSError) as error:
                        reason = f"the leader cannot be reached ({type(error).__name__})"
                await asyncio.sleep(_RETRY_SECONDS)
        reason = "the managers have no quorum"
    except TimeoutError:
        raise UnavailableError(f"cannot verify the password: {reason}") from None
    raise UnavailableError(f"cannot verify the password: {reason}")

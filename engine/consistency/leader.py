"""Finds the leader for `forward.py`, and sends requests to it.

A request to the leader is given up when another node has become the leader: if the former leader's
machine has failed, it does not close its connections.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager

import aiohttp
from yarl import URL

from pki.contexts import client_context
from pki.identity import MANAGER_ROLE, CertificateIdentity, Credentials, full_name, read_identity
from proto.errors import SwarmError
from proto.sessions.managers import ManagerPeer

POLL_SECONDS = 0.02
CONNECT_SECONDS_MAX = 2.0
# This is less than on the leader's side, so that the leader does not close a connection just when a
# request is sent on it.
IDLE_SECONDS_MAX = 45.0
CONNECTIONS_MAX = 64


class LeaderWatch:
    """Watches for a change of the leader while requests wait for one, with one timer for all."""

    def __init__(
        self, leader: Callable[[], ManagerPeer | None], is_majority_lost: Callable[[], bool]
    ) -> None:
        """Create the watch. Both functions are called often and must be quick."""
        self._leader = leader
        self._is_majority_lost = is_majority_lost
        self._ticks: list[asyncio.Future[None]] = []
        self._asked: dict[asyncio.Timeout, ManagerPeer] = {}
        self._timer: asyncio.TimerHandle | None = None

    async def tick(self) -> None:
        """Wait until there may be another leader."""
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._ticks.append(future)
        self._arm()
        await future

    @asynccontextmanager
    async def while_leading(self, leader: ManagerPeer, seconds_max: float) -> AsyncIterator[None]:
        """Run a block that needs this leader.

        The block is interrupted with `TimeoutError` when another node leads, when no leader can be
        elected, and after `seconds_max`.
        """
        async with asyncio.timeout(seconds_max) as limit:
            self._asked[limit] = leader
            self._arm()
            try:
                yield
            finally:
                del self._asked[limit]

    def wake(self) -> None:
        """Let all waiting requests check for a leader now."""
        ticks, self._ticks = self._ticks, []
        for future in ticks:
            if not future.done():
                future.set_result(None)

    def _known_leader(self) -> ManagerPeer | None:
        try:
            return self._leader()
        except SwarmError:
            # This node is not a manager any more. The request will fail with that reason.
            return None

    def _arm(self) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(POLL_SECONDS, self._look)

    def _look(self) -> None:
        self._timer = None
        self.wake()
        leader = self._known_leader() if self._asked else None
        is_lost = bool(self._asked) and self._is_majority_lost()
        now = asyncio.get_running_loop().time()
        for limit, asked in self._asked.items():
            is_other = leader is not None and asked.node_id != leader.node_id
            if (is_other or is_lost) and not limit.expired():
                limit.reschedule(now)
        if self._asked:
            self._arm()


async def _send_once(
    request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Keep aiohttp from repeating a DELETE or PUT whose connection breaks.

    It does so on new connections too, and the leader would not know that the request is a repeat.
    If the second connection is refused, the first attempt would even seem not to have been sent.
    """
    try:
        return await handler(request)
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        if isinstance(error, aiohttp.ClientConnectorError) or request.method in {"GET", "HEAD"}:
            raise
        raise aiohttp.ClientConnectionError(str(error)) from error


class LeaderSession:
    """The connections to the leader's API port, replaced when this node has a new certificate."""

    def __init__(self, credentials: Callable[[], Credentials]) -> None:
        """Create the session; it opens connections, and gets the credentials, for each request."""
        self._credentials = credentials
        self._known: Credentials | None = None
        self._context: ssl.SSLContext | None = None
        self._identity: CertificateIdentity | None = None
        self._sessions: dict[tuple[bool, bool], aiohttp.ClientSession] = {}

    def own(self) -> CertificateIdentity:
        """Return the identity in this node's present certificate."""
        credentials = self._credentials()
        if self._identity is None or credentials != self._known:
            self._context = client_context(credentials.roots_pem.decode("ascii"), credentials)
            self._identity = read_identity(credentials.certificate_pem)
            self._known = credentials
        return self._identity

    @asynccontextmanager
    async def ask(
        self,
        leader: ManagerPeer,
        method: str,
        raw_path: str,
        *,
        body: bytes | AsyncIterator[bytes],
        headers: Mapping[str, str],
        is_pooled: bool,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Send a request to the leader once; it is never repeated here.

        Args:
            leader: the manager that leads; its certificate has to be that of this node ID.
            method: the method of HTTP.
            raw_path: the encoded path with the query.
            body: the body of the request.
            headers: further headers.
            is_pooled: whether to use an existing connection. The leader may close such a connection
                at any time, and aiohttp then repeats a GET by itself.
        """
        own = self.own()
        assert self._context is not None
        async with self._session(is_pooled=is_pooled, is_read=method == "GET").request(
            method,
            URL(f"https://{leader.address}{raw_path}", encoded=True),
            data=body or None,
            headers=headers,
            skip_auto_headers=("Content-Type",),  # Only the client's own header is passed on.
            ssl=self._context,
            server_hostname=full_name(leader.node_id, MANAGER_ROLE, own.cluster_id),
            allow_redirects=False,
        ) as answer:
            yield answer

    def _session(self, *, is_pooled: bool, is_read: bool) -> aiohttp.ClientSession:
        key = is_pooled, is_pooled and is_read  # Readers must not take the connections of writes.
        session = self._sessions.get(key)
        if session is None:
            connector = (
                aiohttp.TCPConnector(limit=CONNECTIONS_MAX, keepalive_timeout=IDLE_SECONDS_MAX)
                if is_pooled
                else aiohttp.TCPConnector(limit=CONNECTIONS_MAX, force_close=True)
            )
            session = self._sessions[key] = aiohttp.ClientSession(
                connector=connector,
                middlewares=(_send_once,),
                cookie_jar=aiohttp.DummyCookieJar(),
                timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_SECONDS_MAX),
            )
        return session

    async def close(self) -> None:
        """Close all connections."""
        sessions, self._sessions = self._sessions, {}
        for session in sessions.values():
            await session.close()

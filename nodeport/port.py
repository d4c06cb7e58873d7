"""The server of the node port, which is replaced by a new one when the node's credentials change.

gRPC can ask for the credentials at each handshake. But it calls Python for this, under a lock, on
the few threads that serve all connections: on a busy machine a hundred handshakes a second are
enough to stop all heartbeats (measured; see `raft/DESIGN.md`). So a server has fixed credentials.
When they change, the server stops listening, and a new one listens on the same port. Running calls
go on with the old server until they end.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import cast

import structlog
from grpc import aio

from nodeport.endpoints import (
    Guard,
    Interceptor,
    Services,
    secure_server,
    server_credentials,
)
from pki.identity import Credentials, CredentialsSource
from proto.errors import SwarmError, UnavailableError, reason_of
from raft.limits import Limits

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

DRAIN_SECONDS = 3600.0
"""For how many seconds calls that began before a change of the credentials may go on."""

STOP_SECONDS = 0.2
"""How many seconds peers have to notice that the server stops."""

STOP_SECONDS_MAX = 10.0
"""How long `close` waits for gRPC, whose `stop` can hang although the server has no calls."""

RETRY_SECONDS = 0.1


class ListeningPort:
    """The port at one address, with the server that listens there now."""

    def __init__(
        self,
        credentials: CredentialsSource,
        limits: Limits,
        *,
        add_services: Sequence[Callable[[aio.Server], None]],
        interceptors: Sequence[Interceptor],
    ) -> None:
        """Create the port without listening yet."""
        self._credentials = credentials
        self._limits = limits
        self._add_services = add_services
        self._interceptors = interceptors
        self._server: aio.Server | None = None
        self._shown: Credentials | None = None
        self._address = ""
        self._renewing: asyncio.Task[None] | None = None
        self._draining: dict[aio.Server, asyncio.Task[None]] = {}

    async def open(self, listen_address: str) -> int:
        """Listen on an address; return the port's number.

        Raises:
            UnavailableError: the daemon cannot listen on this address.
        """
        assert self._server is None
        port = await self._listen(listen_address)
        self._address = f"{listen_address.rpartition(':')[0]}:{port}"
        return port

    def renew(self) -> None:
        """Replace the server, so that new connections get the present credentials."""
        if self._server is not None and self._renewing is None:
            self._renewing = asyncio.create_task(self._renew(), name="node-port-renewal")
            self._renewing.add_done_callback(report_bug)

    async def renewed(self) -> None:
        """Wait until the server that `renew` has asked for is listening."""
        if self._renewing is not None:
            await asyncio.wait([self._renewing])

    async def close(self) -> None:
        """Stop listening and end all calls."""
        if self._renewing is not None:
            self._renewing.cancel()
            await asyncio.wait([self._renewing])
        server, self._server = self._server, None
        servers = [*self._draining, *([] if server is None else [server])]
        stopping = [server.stop(STOP_SECONDS) for server in servers]
        try:
            async with asyncio.timeout(STOP_SECONDS_MAX):
                await asyncio.gather(*stopping)
                if self._draining:
                    await asyncio.wait(list(self._draining.values()))
        except TimeoutError:
            log.warning("node_port_stop_timed_out", address=self._address)

    async def _listen(self, address: str) -> int:
        shown = self._credentials()
        server = secure_server(self._limits, self._interceptors)
        services = Services(server)
        for add in self._add_services:
            add(cast("aio.Server", services))
        for interceptor in self._interceptors:
            if isinstance(interceptor, Guard):
                interceptor.check_methods(services.methods)
        try:
            port = server.add_secure_port(address, server_credentials(shown))
        except RuntimeError as error:
            raise UnavailableError(
                f"cannot listen on {address}: another program may be using it"
            ) from error
        await server.start()
        self._server, self._shown = server, shown
        return port

    async def _renew(self) -> None:
        try:
            while self._server is not None and self._credentials() != self._shown:
                self._drain(self._server)
                await self._listen_again()
                log.info("node_port_renewed", address=self._address)
        finally:
            self._renewing = None

    def _drain(self, server: aio.Server) -> None:
        """Let a server stop listening, and end when its calls have ended."""
        task = asyncio.create_task(server.stop(DRAIN_SECONDS))
        self._draining[server] = task
        task.add_done_callback(lambda _task: self._draining.pop(server, None))

    async def _listen_again(self) -> None:
        is_logged = False
        while True:
            # The old server releases the port within one or two iterations of the event loop.
            await asyncio.sleep(RETRY_SECONDS if is_logged else 0.0)
            try:
                await self._listen(self._address)
            except (SwarmError, OSError) as error:
                if not is_logged:
                    log.warning("node_port_not_renewed", reason=reason_of(error))
                is_logged = True
            else:
                return


def report_bug(task: asyncio.Task[None]) -> None:
    """Report a bug to the event loop's exception handler: the member needs all its streams."""
    if not task.cancelled() and (error := task.exception()) is not None:
        task.get_loop().call_exception_handler(
            {"message": f"{task.get_name()} failed", "exception": error, "task": task}
        )

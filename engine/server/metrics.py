"""Serves the figures of this daemon to a monitoring system.

They are read when somebody asks, at most once a second however many ask. On the socket whoever may
use the API gets them; on the address that `swarmd --metrics-addr` names, whoever can connect. So
that address serves nothing else, and closes each connection after a while.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

import msgspec
import structlog
from aiohttp import web
from aiohttp.web_protocol import RequestHandler

from engine.audit.trail import Trail
from engine.gate.call import principal_of
from engine.gate.entrances import admit_scraper
from engine.gate.policy import Policy, Resource
from engine.gate.rights import rights_of
from engine.gate.route import Consistency, Doc, Route
from engine.gate.targets import (
    listed,
)
from engine.gate.visibility import Visibility, visibility_of
from engine.http.monitoring.exposition import CONTENT_TYPE, text_of
from engine.http.monitoring.figures import ApiFigures
from engine.http.transport.listening import listen_on
from engine.http.transport.serverlog import SERVER_LOGGER
from engine.interfaces.backend import Backend
from engine.server.pipeline import install_gate
from manager.access.places import collections_of_named
from manager.access.rights import Rights
from proto.access.collections import ROOT
from proto.monitoring.metrics import Family, Sample
from proto.parsing.address import join_port

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

REUSE_SECONDS = 1.0
"""How long a page is given to all who ask, so that strangers cannot keep the daemon busy."""
CONNECTIONS_MAX = 32
CONNECTION_SECONDS_MAX = 60.0
"""After this time a connection is closed, whatever happens on it: its client may not read."""


class MetricsPage:
    """The page with all figures of this daemon."""

    def __init__(self, backend: Backend, api: ApiFigures) -> None:
        """Begin without a page."""
        self._backend = backend
        self._api = api
        self._present: asyncio.Task[tuple[list[Family], bytes]] | None = None

    async def response(
        self, visibility: Visibility | None = None, rights: Rights | None = None
    ) -> web.Response:
        """Answer with the page, which may be a second old, or with its visible part.

        For a user, that is the samples of the collections on which `rights` has `metrics.read`.
        """
        if self._present is None:
            self._present = asyncio.create_task(self._read())
        families, body = await asyncio.shield(self._present)
        if visibility is not None and not visibility.is_complete:
            shown = [
                _visible_part(family, visibility)
                if rights is None
                else self._granted_part(family, rights)
                for family in families
            ]
            body = (await asyncio.to_thread(text_of, shown)).encode()
        return web.Response(body=body, headers={"Content-Type": CONTENT_TYPE})

    def _granted_part(self, family: Family, rights: Rights) -> Family:
        view = self._backend.control().view()

        def collections(labels: Mapping[str, str]) -> tuple[str, ...]:
            if family.name.startswith("container_"):
                container = self._backend.container(labels.get("id", ""))
                return () if container is None else (container.collection,)
            if "service" in labels:
                return collections_of_named(view, "service", "", labels["service"])
            return (
                collections_of_named(view, "node", labels["node_id"], "")
                if "node_id" in labels
                else ()
            )

        samples = [
            sample
            for sample in family.samples
            if all(
                rights.allows("metrics.read", path)
                for path in collections(sample.labels) or (ROOT,)
            )
        ]
        return msgspec.structs.replace(family, samples=samples)

    async def _read(self) -> tuple[list[Family], bytes]:
        try:
            families = [*await self._backend.metrics(), *self._api.families()]
            text = await asyncio.to_thread(text_of, families)
            return families, text.encode()
        finally:
            asyncio.get_running_loop().call_later(REUSE_SECONDS, self._forget)

    def _forget(self) -> None:
        self._present = None


def _visible_part(family: Family, visibility: Visibility) -> Family:
    def mentioned(sample: Sample) -> list[Resource]:
        found, labels = [Resource("metric", name=family.name)], sample.labels
        if family.name.startswith("container_"):
            found.append(Resource("container", labels.get("id", ""), labels.get("name", "")))
        if "service" in labels:
            found.append(Resource("service", name=labels["service"]))
        if "node_id" in labels:
            found.append(Resource("node", labels["node_id"], labels.get("hostname", "")))
        return found

    return msgspec.structs.replace(family, samples=visibility.reports(family.samples, mentioned))


PAGE: web.AppKey[MetricsPage] = web.AppKey("metrics_page", MetricsPage)


async def metrics(request: web.Request) -> web.StreamResponse:
    """Return the figures of this daemon in Prometheus's text format."""
    rights = rights_of(request) if principal_of(request).kind == "user" else None
    return await request.app[PAGE].response(visibility_of(request), rights)


ROUTES = (
    Route(
        "GET",
        "/metrics",
        metrics,
        "metrics.read",
        listed("metric"),
        consistency=Consistency.LOCAL,
        doc=Doc("Return Prometheus metrics.", response="text/plain"),
    ),
)


class MetricsListener:
    """An address on which the figures are served, and nothing else.

    Attributes:
        address: where it listens.
    """

    def __init__(self, runner: web.AppRunner) -> None:
        """Take over a runner that is set up."""
        self.address = ""
        self._runner = runner
        self._server: asyncio.Server | None = None
        self._open: dict[RequestHandler, asyncio.TimerHandle] = {}

    async def start(self, address: str) -> None:
        """Listen on an address."""
        loop = asyncio.get_running_loop()
        listening = listen_on(address, "--metrics-addr")
        self._server = await loop.create_server(self._connected, sock=listening)
        self.address = join_port(*listening.getsockname()[:2])

    def _connected(self) -> RequestHandler:
        make_protocol = self._runner.server
        assert make_protocol is not None
        if len(self._open) >= CONNECTIONS_MAX:
            for ended in [one for one in self._open if one.transport is None]:
                self._close(ended)
        if len(self._open) >= CONNECTIONS_MAX:
            self._close(next(iter(self._open)))
        protocol: RequestHandler = make_protocol()
        loop = asyncio.get_running_loop()
        self._open[protocol] = loop.call_later(CONNECTION_SECONDS_MAX, self._close, protocol)
        return protocol

    def _close(self, protocol: RequestHandler) -> None:
        self._open.pop(protocol).cancel()
        if protocol.transport is not None:
            # Not `close`, which would wait for a client that does not read.
            protocol.transport.abort()

    async def close(self) -> None:
        """Stop listening, and close all connections."""
        if self._server is not None:
            self._server.close()
        for protocol in list(self._open):
            self._close(protocol)
        await self._runner.cleanup()


async def serve_metrics(
    backend: Backend,
    api: ApiFigures,
    address: str,
    *,
    policy: Policy | None = None,
    trail: Trail | None = None,
) -> MetricsListener:
    """Serve the figures without encryption to whoever can connect to an address.

    Raises:
        InvalidError: the address is not HOST:PORT.
        InUseError, UnavailableError: it cannot be listened on.
    """
    app = web.Application()
    app[PAGE] = MetricsPage(backend, api)
    routes = (*ROUTES, msgspec.structs.replace(ROUTES[0], method="HEAD"))
    install_gate(app, routes, admit_scraper, policy=policy, trail=trail, has_versions=False)
    runner = web.AppRunner(app, access_log=None, logger=SERVER_LOGGER, handler_cancellation=True)
    await runner.setup()
    listener = MetricsListener(runner)
    try:
        await listener.start(address)
    except BaseException:
        await listener.close()
        raise
    log.info("metrics_served", address=listener.address)
    return listener

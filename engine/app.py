"""Puts routes, middleware and the daemon together into an aiohttp application."""

from __future__ import annotations

import asyncio
import random

from aiohttp import web

from engine.alerts import table as alerts
from engine.audit.trail import Trail
from engine.backend import Backend
from engine.backups import table as backups
from engine.commands import COMMANDS, Commands
from engine.figures import API_FIGURES, ApiFigures
from engine.forward import FORWARDER, PAUSE_SECONDS_MAX, Forwarder
from engine.freshness import Freshness, Patience
from engine.gate.entrances import SocketPeers
from engine.gate.policy import Policy
from engine.git import table as git
from engine.history import table as history
from engine.journal import JOURNAL, Journal, keep_journal
from engine.lists import WRITTEN, WrittenServices
from engine.metrics import PAGE, MetricsPage
from engine.metrics import ROUTES as METRICS_ROUTES
from engine.middleware import access_logged, add_headers
from engine.peers import Peers
from engine.pipeline import install_gate
from engine.proxy import table as proxy
from engine.registry import table as registry
from engine.replication import table as replication
from engine.requests import (
    BACKEND,
    BODY_BYTES_MAX,
    CLOCK,
    FRESHNESS,
    HEADERS,
    LASTING,
    PACE,
    PEERS,
    RNG,
    STREAMS,
)
from engine.routes import (
    access,
    attach,
    audit,
    backup,
    balance,
    build,
    clients,
    commands,
    containers,
    distribution,
    doctor,
    events,
    files,
    images,
    imagestore,
    innerports,
    inside,
    join,
    login,
    logs,
    networks,
    nodes,
    openapi,
    others,
    runs,
    services,
    simulation,
    stacks,
    swarm,
    system,
    taskapi,
    tasks,
    volumes,
)
from engine.scanning import table as scans
from engine.shared import SHARED
from engine.signin import table as signin
from engine.space import table as space
from engine.storage import table as storage
from engine.streams import Streams
from engine.trust import table as trust
from engine.ui import table as ui
from engine.uploads import UPLOADS, DirectUploads
from engine.versions import API_VERSION, text_of
from engine.webstate import WEB, WebState
from proto.clock import Clock, SystemClock
from proto.pacing import Pace

# aiohttp tries the paths with an API version one after the other, so those that clients poll
# come first.
_TABLES = (
    services.ROUTES,
    tasks.ROUTES,
    containers.ROUTES,
    system.ROUTES,
    swarm.ROUTES,
    backup.ROUTES,
    join.ROUTES,
    clients.ROUTES,
    nodes.ROUTES,
    balance.ROUTES,
    attach.ROUTES,
    runs.ROUTES,
    inside.ROUTES,
    innerports.ROUTES,
    commands.ROUTES,
    logs.ROUTES,
    images.ROUTES,
    imagestore.ROUTES,
    events.ROUTES,
    distribution.ROUTES,
    doctor.ROUTES,
    simulation.ROUTES,
    login.ROUTES,
    volumes.ROUTES,
    networks.ROUTES,
    files.ROUTES,
    stacks.ROUTES,
    git.ROUTES,
    build.ROUTES,
    others.ROUTES,
    audit.ROUTES,
    access.ROUTES,
    taskapi.ROUTES,
    signin.ROUTES,
    registry.ROUTES,
    scans.ROUTES,
    trust.ROUTES,
    proxy.ROUTES,
    alerts.ROUTES,
    backups.ROUTES,
    replication.ROUTES,
    storage.ROUTES,
    space.ROUTES,
    ui.ROUTES,
    history.ROUTES,
    openapi.ROUTES,
    METRICS_ROUTES,
)
ROUTES = tuple(route for table in _TABLES for route in table)
"""The route table: everything that the API serves."""


def make_app(
    backend: Backend,
    *,
    peers: Peers | None = None,
    clock: Clock | None = None,
    rng: random.Random | None = None,
    pause_seconds_max: float = PAUSE_SECONDS_MAX,
    journal: Journal | None = None,
    figures: ApiFigures | None = None,
    policy: Policy | None = None,
    trail: Trail | None = None,
    web_state: WebState | None = None,
) -> web.Application:
    """Build the application that serves `backend`, for one listener.

    Args:
        backend: the daemon.
        peers: the other managers; without them this daemon answers every request itself.
        clock: the clock for dates.
        rng: chooses names and IDs.
        pause_seconds_max: how long a request waits until there is a leader.
        journal: the daemon's events, if another application keeps them; by default this one does.
        figures: counts the requests of all of the daemon's listeners; by default of this one.
        policy: decides what callers may do; by default, every known caller may do everything.
        trail: writes the audit log; by default there is none.
        web_state: what all listeners know about the HTTPS port; by default, this one's own.
    """
    app = web.Application(middlewares=[access_logged], client_max_size=BODY_BYTES_MAX)
    app[BACKEND] = backend
    app[PEERS] = peers
    patience = Patience()
    if peers is not None:
        app[FORWARDER] = Forwarder(peers, patience, pause_seconds_max)
        app.on_cleanup.append(_close_forwarder)
    app[STREAMS] = Streams()
    app[UPLOADS] = DirectUploads(ROUTES)
    app[LASTING] = set()
    app[COMMANDS] = Commands()
    app[PACE] = Pace()
    app[imagestore.SENDS] = asyncio.Semaphore(imagestore.SENDS_MAX)
    app[FRESHNESS] = Freshness(patience)
    app[CLOCK] = clock or SystemClock()
    app[RNG] = rng or random.SystemRandom()
    app[API_FIGURES] = figures or ApiFigures()
    app[PAGE] = MetricsPage(backend, app[API_FIGURES])
    app[WEB] = web_state or WebState()
    app[SHARED] = app[WEB].shared
    app[WRITTEN] = WrittenServices()
    app[JOURNAL] = journal or Journal(backend, app[CLOCK])
    if journal is None:
        app.cleanup_ctx.append(keep_journal)
    app[HEADERS] = _headers_of(backend)
    install_gate(app, ROUTES, SocketPeers(), policy=policy, trail=trail)
    app.on_response_prepare.append(add_headers)
    app.on_shutdown.append(_end_streams)
    return app


def _headers_of(backend: Backend) -> dict[str, str]:
    """Return the headers that are the same in all responses of this daemon."""
    facts = backend.facts()
    return {
        "Api-Version": text_of(API_VERSION),
        "Docker-Experimental": "false",
        "Ostype": facts.os,
        "Server": f"Swarm/{facts.version} ({facts.os})",
    }


async def _end_streams(app: web.Application) -> None:
    app[STREAMS].close()
    if FORWARDER in app:
        app[FORWARDER].stop_waiting()


async def _close_forwarder(app: web.Application) -> None:
    await app[FORWARDER].close()

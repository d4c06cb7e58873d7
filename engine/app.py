"""Puts routes, middleware and the daemon together into an aiohttp application."""

from __future__ import annotations

import asyncio
import random
from typing import TYPE_CHECKING

from aiohttp import web

from engine.audit.trail import Trail
from engine.consistency.freshness import Freshness, Patience
from engine.fairness.admission import Admission
from engine.forwarding.forward import FORWARDER, PAUSE_SECONDS_MAX, Forwarder
from engine.gate.entrances import SocketPeers
from engine.gate.groups import RouteGroup, load_root
from engine.gate.policy import Policy
from engine.gate.route import Route
from engine.gate.table import add_groups
from engine.interfaces.backend import Backend
from engine.interfaces.peers import Peers
from engine.interfaces.storedblobs import SENDS, SENDS_MAX
from engine.listing.journal import JOURNAL, Journal, keep_journal
from engine.listing.lists import WRITTEN, WrittenServices
from engine.metrics import PAGE, MetricsPage
from engine.middleware import access_logged, add_headers
from engine.monitoring.figures import API_FIGURES, ApiFigures
from engine.pipeline import install_gate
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
from engine.shared import SHARED
from engine.terminals.commands import COMMANDS, Commands
from engine.transport.streams import Streams
from engine.uploads import UPLOADS, DirectUploads
from engine.versions import API_VERSION, text_of
from engine.webstate import WEB, WebState
from proto.clock import Clock
from proto.late import LateName
from proto.system.pacing import Pace
from proto.world import get_world

if TYPE_CHECKING:
    import engine.alerts.table
    import engine.applications.table
    import engine.backups.table
    import engine.git.table
    import engine.history.table
    import engine.keptlogs.table
    import engine.metrics
    import engine.proxy.table
    import engine.registry.table
    import engine.replication.table
    import engine.routes.access
    import engine.routes.attach
    import engine.routes.audit
    import engine.routes.backup
    import engine.routes.balance
    import engine.routes.build
    import engine.routes.clients
    import engine.routes.commands
    import engine.routes.containers
    import engine.routes.distribution
    import engine.routes.doctor
    import engine.routes.events
    import engine.routes.files
    import engine.routes.images
    import engine.routes.imagestore
    import engine.routes.innerports
    import engine.routes.inside
    import engine.routes.join
    import engine.routes.login
    import engine.routes.logs
    import engine.routes.networks
    import engine.routes.nodes
    import engine.routes.openapi
    import engine.routes.others
    import engine.routes.runs
    import engine.routes.serviceruns
    import engine.routes.services
    import engine.routes.simulation
    import engine.routes.stacks
    import engine.routes.swarm
    import engine.routes.system
    import engine.routes.taskapi
    import engine.routes.tasks
    import engine.routes.volumes
    import engine.routes.volumeuploads
    import engine.routes.waits
    import engine.scanning.table
    import engine.signin.table
    import engine.space.table
    import engine.storage.table
    import engine.trash.table
    import engine.trust.table
    import engine.ui.table

    ROUTES: tuple[Route, ...]
    """The route table: everything that the API serves. Reading it loads all groups."""
else:
    engine = LateName("engine")

    def __getattr__(name: str) -> object:
        if name != "ROUTES":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return tuple(route for group in _GROUPS for route in group.load())


# Paths with the same first segment are tried one after the other, so those that clients poll
# come first.
_GROUPS = (
    RouteGroup(engine.routes.services.ROUTES, "checks", "services"),
    RouteGroup(engine.routes.tasks.ROUTES, "tasks"),
    RouteGroup(engine.routes.containers.ROUTES, "containers"),
    RouteGroup(engine.routes.system.ROUTES, "_ping", "info", "system", "version"),
    RouteGroup(engine.routes.swarm.ROUTES, "swarm"),
    RouteGroup(engine.routes.backup.ROUTES, "backup"),
    RouteGroup(engine.routes.join.ROUTES, "join"),
    RouteGroup(engine.routes.clients.ROUTES, "clients"),
    RouteGroup(engine.routes.nodes.ROUTES, "nodes"),
    RouteGroup(engine.routes.balance.ROUTES, "doctor", "services"),
    RouteGroup(engine.routes.waits.ROUTES, "services"),
    RouteGroup(engine.routes.attach.ROUTES, "containers"),
    RouteGroup(engine.routes.runs.ROUTES, "containers"),
    RouteGroup(engine.routes.serviceruns.ROUTES, "containers", "runs"),
    RouteGroup(engine.routes.inside.ROUTES, "commit", "containers"),
    RouteGroup(engine.routes.innerports.ROUTES, "containers"),
    RouteGroup(engine.routes.commands.ROUTES, "containers", "exec"),
    RouteGroup(engine.routes.logs.ROUTES, "containers", "services", "stacks", "tasks"),
    RouteGroup(engine.routes.images.ROUTES, "images"),
    RouteGroup(engine.routes.imagestore.ROUTES, "imagestore"),
    RouteGroup(engine.routes.events.ROUTES, "events"),
    RouteGroup(engine.routes.distribution.ROUTES, "distribution"),
    RouteGroup(engine.routes.doctor.ROUTES, "checks", "doctor"),
    RouteGroup(engine.routes.simulation.ROUTES, "doctor"),
    RouteGroup(engine.routes.login.ROUTES, "auth"),
    RouteGroup(engine.routes.volumes.ROUTES, "volumes"),
    RouteGroup(engine.routes.volumeuploads.ROUTES, "volumes"),
    RouteGroup(engine.routes.networks.ROUTES, "checks", "networks"),
    RouteGroup(engine.routes.files.ROUTES, "configs", "secrets"),
    RouteGroup(engine.routes.stacks.ROUTES, "stacks"),
    RouteGroup(engine.git.table.ROUTES, ".well-known", "git", "stacks"),
    RouteGroup(engine.routes.build.ROUTES, "build", "grpc", "session"),
    RouteGroup(engine.routes.others.ROUTES, "plugins"),
    RouteGroup(engine.routes.audit.ROUTES, "audit"),
    RouteGroup(engine.routes.access.ROUTES, "access"),
    RouteGroup(engine.routes.taskapi.ROUTES, "tasks"),
    RouteGroup(engine.signin.table.ROUTES, "providers", "signin", "tokens", "web"),
    RouteGroup(engine.registry.table.ROUTES, "registry", "v2"),
    RouteGroup(engine.scanning.table.ROUTES, "imagestore", "scans"),
    RouteGroup(engine.trust.table.ROUTES, "trust"),
    RouteGroup(engine.proxy.table.ROUTES, "proxy"),
    RouteGroup(engine.alerts.table.ROUTES, "alerts"),
    RouteGroup(engine.backups.table.ROUTES, "backups"),
    RouteGroup(engine.replication.table.ROUTES, "replication"),
    RouteGroup(engine.trash.table.ROUTES, "volumes"),
    RouteGroup(engine.storage.table.ROUTES, "imagestore", "registry"),
    RouteGroup(engine.space.table.ROUTES, "disk", "imagestore"),
    RouteGroup(engine.ui.table.ROUTES, "stacks", "usage", "watch"),
    RouteGroup(engine.applications.table.ROUTES, "applications"),
    RouteGroup(engine.history.table.ROUTES, "history"),
    RouteGroup(engine.keptlogs.table.ROUTES, "logs"),
    RouteGroup(engine.routes.openapi.ROUTES, "openapi"),
    RouteGroup(engine.metrics.ROUTES, "metrics"),
)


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
    admission: Admission | None = None,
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
        admission: shares the daemon among the callers of all listeners; by default of this one.
    """
    app = web.Application(middlewares=[access_logged], client_max_size=BODY_BYTES_MAX)
    app[BACKEND] = backend
    app[PEERS] = peers
    patience = Patience()
    if peers is not None:
        app[FORWARDER] = Forwarder(peers, patience, pause_seconds_max)
        app.on_cleanup.append(_close_forwarder)
    app[STREAMS] = Streams()
    app[UPLOADS] = DirectUploads(load_root(_GROUPS, "containers"))
    app[LASTING] = set()
    app[COMMANDS] = Commands()
    app[PACE] = Pace()
    app[SENDS] = asyncio.Semaphore(SENDS_MAX)
    app[FRESHNESS] = Freshness(patience)
    app[CLOCK] = clock or get_world().clock
    app[RNG] = rng or get_world().rng
    app[API_FIGURES] = figures or ApiFigures()
    app[PAGE] = MetricsPage(backend, app[API_FIGURES])
    app[WEB] = web_state or WebState()
    app[SHARED] = app[WEB].shared
    app[WRITTEN] = WrittenServices()
    app[JOURNAL] = journal or Journal(backend, app[CLOCK])
    if journal is None:
        app.cleanup_ctx.append(keep_journal)
    app[HEADERS] = _headers_of(backend)
    admission = admission or Admission(app[API_FIGURES])
    install_gate(app, (), SocketPeers(), policy=policy, trail=trail, admission=admission)
    add_groups(app, _GROUPS)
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

"""Puts routes, middleware and the daemon together into an aiohttp application."""

from __future__ import annotations

import asyncio
import random
from typing import TYPE_CHECKING

from aiohttp import web

from engine.audit.trail import Trail
from engine.consistency.freshness import Freshness, Patience
from engine.fairness.admission import Admission
from engine.gate.entrances import SocketPeers
from engine.gate.groups import RouteGroup, load_root
from engine.gate.middleware import access_logged, add_headers
from engine.gate.policy import Policy
from engine.gate.route import Route
from engine.gate.table import add_groups
from engine.gate.uploads import UPLOADS, DirectUploads
from engine.http.feature_state import SHARED
from engine.http.monitoring.figures import API_FIGURES, ApiFigures
from engine.http.requests import (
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
from engine.http.terminals.commands import COMMANDS, Commands
from engine.http.transport.streams import Streams
from engine.http.versions import API_VERSION, text_of
from engine.http.web_state import WEB, WebState
from engine.interfaces.backend import Backend
from engine.interfaces.peers import Peers
from engine.interfaces.storedblobs import SENDS, SENDS_MAX
from engine.listing.journal import JOURNAL, Journal, keep_journal
from engine.listing.lists import WRITTEN, WrittenServices
from engine.nodes.forwarding.forward import FORWARDER, PAUSE_SECONDS_MAX, Forwarder
from engine.server.metrics import PAGE, MetricsPage
from engine.server.pipeline import install_gate
from proto.clock import Clock
from proto.late import LateName
from proto.system.pacing import Pace
from proto.world import get_world

if TYPE_CHECKING:
    import engine.git.table
    import engine.images.trust.table
    import engine.imagestore.registry.table
    import engine.imagestore.scanning.table
    import engine.imagestore.space.table
    import engine.imagestore.storage.table
    import engine.keptlogs.table
    import engine.observability.alerts.table
    import engine.observability.applications.table
    import engine.observability.history.table
    import engine.proxy.table
    import engine.routes.access
    import engine.routes.cluster.audit
    import engine.routes.cluster.backup
    import engine.routes.cluster.clients
    import engine.routes.cluster.join
    import engine.routes.cluster.nodes
    import engine.routes.cluster.reboots
    import engine.routes.cluster.swarm
    import engine.routes.containers.attach
    import engine.routes.containers.connect
    import engine.routes.containers.containers
    import engine.routes.containers.contents
    import engine.routes.containers.exec
    import engine.routes.containers.lifecycle
    import engine.routes.doctor
    import engine.routes.events
    import engine.routes.files
    import engine.routes.images.build
    import engine.routes.images.distribution
    import engine.routes.images.images
    import engine.routes.images.imagestore
    import engine.routes.images.login
    import engine.routes.networks
    import engine.routes.openapi
    import engine.routes.others
    import engine.routes.services.logs
    import engine.routes.services.rebalance
    import engine.routes.services.runs
    import engine.routes.services.services
    import engine.routes.services.simulation
    import engine.routes.services.stacks
    import engine.routes.services.tasks
    import engine.routes.services.waits
    import engine.routes.system
    import engine.routes.taskapi
    import engine.routes.volumes
    import engine.routes.volumeuploads
    import engine.server.metrics
    import engine.signin.table
    import engine.ui.table
    import engine.volumes.backups.table
    import engine.volumes.replication.table
    import engine.volumes.trash.table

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
    RouteGroup(engine.routes.services.services.ROUTES, "checks", "services"),
    RouteGroup(engine.routes.services.tasks.ROUTES, "tasks"),
    RouteGroup(engine.routes.containers.containers.ROUTES, "containers"),
    RouteGroup(engine.routes.system.ROUTES, "_ping", "info", "system", "version"),
    RouteGroup(engine.routes.cluster.swarm.ROUTES, "swarm"),
    RouteGroup(engine.routes.cluster.backup.ROUTES, "backup"),
    RouteGroup(engine.routes.cluster.join.ROUTES, "join"),
    RouteGroup(engine.routes.cluster.clients.ROUTES, "clients"),
    RouteGroup(engine.routes.cluster.nodes.ROUTES, "nodes"),
    RouteGroup(engine.routes.cluster.reboots.ROUTES, "reboots"),
    RouteGroup(engine.routes.services.rebalance.ROUTES, "doctor", "services"),
    RouteGroup(engine.routes.services.waits.ROUTES, "services"),
    RouteGroup(engine.routes.containers.attach.ROUTES, "containers"),
    RouteGroup(engine.routes.containers.lifecycle.ROUTES, "containers"),
    RouteGroup(engine.routes.services.runs.ROUTES, "containers", "runs"),
    RouteGroup(engine.routes.containers.contents.ROUTES, "commit", "containers"),
    RouteGroup(engine.routes.containers.connect.ROUTES, "containers"),
    RouteGroup(engine.routes.containers.exec.ROUTES, "containers", "exec"),
    RouteGroup(engine.routes.services.logs.ROUTES, "containers", "services", "stacks", "tasks"),
    RouteGroup(engine.routes.images.images.ROUTES, "images"),
    RouteGroup(engine.routes.images.imagestore.ROUTES, "imagestore"),
    RouteGroup(engine.routes.events.ROUTES, "events"),
    RouteGroup(engine.routes.images.distribution.ROUTES, "distribution"),
    RouteGroup(engine.routes.doctor.ROUTES, "checks", "doctor"),
    RouteGroup(engine.routes.services.simulation.ROUTES, "doctor"),
    RouteGroup(engine.routes.images.login.ROUTES, "auth"),
    RouteGroup(engine.routes.volumes.ROUTES, "volumes"),
    RouteGroup(engine.routes.volumeuploads.ROUTES, "volumes"),
    RouteGroup(engine.routes.networks.ROUTES, "checks", "networks"),
    RouteGroup(engine.routes.files.ROUTES, "configs", "secrets"),
    RouteGroup(engine.routes.services.stacks.ROUTES, "stacks"),
    RouteGroup(engine.git.table.ROUTES, ".well-known", "git", "stacks"),
    RouteGroup(engine.routes.images.build.ROUTES, "build", "grpc", "session"),
    RouteGroup(engine.routes.others.ROUTES, "plugins"),
    RouteGroup(engine.routes.cluster.audit.ROUTES, "audit"),
    RouteGroup(engine.routes.access.ROUTES, "access"),
    RouteGroup(engine.routes.taskapi.ROUTES, "tasks"),
    RouteGroup(engine.signin.table.ROUTES, "providers", "signin", "tokens", "web"),
    RouteGroup(engine.imagestore.registry.table.ROUTES, "registry", "v2"),
    RouteGroup(engine.imagestore.scanning.table.ROUTES, "imagestore", "scans"),
    RouteGroup(engine.images.trust.table.ROUTES, "trust"),
    RouteGroup(engine.proxy.table.ROUTES, "proxy"),
    RouteGroup(engine.observability.alerts.table.ROUTES, "alerts"),
    RouteGroup(engine.volumes.backups.table.ROUTES, "backups"),
    RouteGroup(engine.volumes.replication.table.ROUTES, "replication"),
    RouteGroup(engine.volumes.trash.table.ROUTES, "volumes"),
    RouteGroup(engine.imagestore.storage.table.ROUTES, "imagestore", "registry"),
    RouteGroup(engine.imagestore.space.table.ROUTES, "disk", "imagestore"),
    RouteGroup(engine.ui.table.ROUTES, "stacks", "templates", "usage", "uses", "watch"),
    RouteGroup(engine.observability.applications.table.ROUTES, "applications"),
    RouteGroup(engine.observability.history.table.ROUTES, "history"),
    RouteGroup(engine.keptlogs.table.ROUTES, "logs"),
    RouteGroup(engine.routes.openapi.ROUTES, "openapi"),
    RouteGroup(engine.server.metrics.ROUTES, "metrics"),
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

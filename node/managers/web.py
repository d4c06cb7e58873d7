"""Keeps a manager's HTTPS port as the cluster's settings say, and runs the upkeep of credentials.

The code for both is loaded only when the cluster uses them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from aiohttp import web

from engine.http.web_state import WebState
from engine.interfaces.peers import Peers
from proto.clock import Clock
from proto.objects import Account, IssuerSettings, ManagedCertificate, WebSettings
from proto.parsing.address import split_port

if TYPE_CHECKING:
    from engine.signin.port import WebPort
    from engine.signin.upkeep import Upkeep
    from manager.store import Store, View
    from node.settings.config import DaemonConfig
    from proto.routing.proxy import HostCertificate


RETRY_SECONDS = 2.0
"""How often a manager tries again to open a port that is in use."""
UPKEEP_SECONDS = 1.0


class WebKeeper:
    """Follows the settings of the HTTPS port while this node is a manager."""

    def __init__(
        self, make_app: Callable[[], web.Application], peers: Peers, state: WebState
    ) -> None:
        """Begin with the port closed; `make_app` returns the application that it serves."""
        self._make_app = make_app
        self._peers = peers
        self.state = state
        self._port: WebPort | None = None

    def reload(self) -> None:
        """Use the node's new certificate."""
        if self._port is not None:
            self._port.reload()

    async def run(self, store: Store, listen_addr: str) -> None:
        """Follow the settings until cancelled, and close the port then."""
        from manager.reconciler.loop import Reconciler, Retry  # noqa: PLC0415 -- not on workers
        from manager.reconciler.schedule import IDLE, Result  # noqa: PLC0415 -- not on workers

        self.state.host = split_port(listen_addr, "listen address")[0]

        async def reconcile() -> Result:
            view = store.view()
            await self._apply(view.web_settings, _host_certificate(view))
            return RETRY_SECONDS if self.state.error else IDLE

        loop = Reconciler(reconcile, Retry("https_port_not_updated", RETRY_SECONDS))
        try:
            await loop.run(store.watch(WebSettings, ManagedCertificate, IssuerSettings))
        finally:
            await self._apply(None)

    async def _apply(
        self, settings: WebSettings | None, certificate: HostCertificate | None = None
    ) -> None:
        if self._port is None and settings is not None:
            create_port = await asyncio.to_thread(_load_port)
            self._port = create_port(self._make_app, self._peers, self.state)
        if self._port is not None:
            await self._port.apply(settings, certificate)


def _load_port() -> type[WebPort]:
    from engine.signin.port import WebPort  # noqa: PLC0415 -- only with the port open

    return WebPort


def _load_upkeep() -> type[Upkeep]:
    from engine.signin.upkeep import Upkeep  # noqa: PLC0415 -- only with accounts

    return Upkeep


def _host_certificate(view: View) -> HostCertificate | None:
    if view.web_settings is None or not view.web_settings.certificate_host:
        return None
    from manager.certificates.webport import web_certificate  # noqa: PLC0415 -- only with a proxy

    return web_certificate(view)


def firewall_warning(config: DaemonConfig, port: int) -> str:
    """Say which of the host's firewalls block the HTTPS port, and how to open it. This blocks."""
    from node.doctor.checkup import check_web_port  # noqa: PLC0415 -- only with the port open

    return " ".join(f"{check.what} {check.remedy}" for check in check_web_port(config, port))


async def keep_credentials(store: Store, clock: Clock) -> None:
    """Wait for the cluster's first account; from then on do the upkeep while this manager leads."""
    from manager.reconciler.loop import Reconciler, Retry  # noqa: PLC0415 -- not on workers
    from manager.reconciler.schedule import IDLE, Result  # noqa: PLC0415 -- not on workers

    upkeep: Upkeep | None = None

    async def reconcile() -> Result:
        nonlocal upkeep
        if upkeep is None:
            if not len(store.view().accounts):
                return IDLE
            upkeep = (await asyncio.to_thread(_load_upkeep))(store, clock)
        if store.term:
            await upkeep.run_due()
        return UPKEEP_SECONDS

    retry = Retry("credential_upkeep_interrupted", UPKEEP_SECONDS, level="info")
    await Reconciler(reconcile, retry, pause_seconds=UPKEEP_SECONDS).run(store.watch(Account))

"""Opens, changes and closes this manager's HTTPS port as the cluster's settings say."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import structlog
from aiohttp import web
from msgspec.structs import replace

from engine.gate.credentials.throttle import network_of
from engine.gate.table import add_routes
from engine.http.transport.listening import listen_on
from engine.http.transport.servernames import ServerNames
from engine.http.web_state import WebState
from engine.interfaces.peers import Peers
from engine.internode.tls import PortOptions, TlsListener, serve_tls
from engine.signin.entrance import add_web_headers, admit
from engine.ui.files import PAGES
from pki.identity import Credentials
from proto.errors import InUseError, SwarmError, reason_of
from proto.objects import WebSettings
from proto.parsing.address import ip_of, join_port
from proto.routing.proxy import HostCertificate
from proto.system.machine import read_hostname

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

SOURCE_CONNECTIONS_MAX = 128
_OPTION = "--port"


def _check_containers(state: WebState, port: int) -> None:
    """Reject a container's port. The kernel redirects it without a socket, so a bind succeeds."""
    if any((p.protocol, p.published_port) == ("tcp", port) for p in state.container_ports()):
        raise InUseError(
            f"port {port} is published by a standalone container: stop it, or choose another "
            f"{_OPTION}"
        )


def check_port_free(state: WebState, port: int) -> None:
    """Reject a port that this manager could not open.

    Raises:
        InUseError: a program or a container has it.
    """
    if port != state.port:
        _check_containers(state, port)
        listen_on(join_port(state.host, port), _OPTION).close()


class WebPort:
    """The HTTPS listener of one manager."""

    def __init__(
        self, make_app: Callable[[], web.Application], peers: Peers, state: WebState
    ) -> None:
        """Begin closed. `make_app` returns the API with all routes that the port serves."""
        self._make_app = make_app
        self._peers = peers
        self._state = state
        self._settings = WebSettings()
        self._certificate: HostCertificate | None = None
        self._listener: TlsListener | None = None

    async def apply(
        self, settings: WebSettings | None, certificate: HostCertificate | None = None
    ) -> None:
        """Follow the settings. After a failure, which the state reports, call this again.

        `certificate` is that for the settings' `certificate_host`, once it is issued.
        """
        state = self._state
        if certificate != self._certificate:
            self._certificate = certificate
            self.reload()
        if settings is None or settings.port != state.port:
            await self.close()
        if settings is None or (settings.version == state.version and not state.error):
            return
        self._settings, error = settings, ""
        try:
            if self._listener is None:
                await self._open()
            else:
                self._listener.reload()
        except (SwarmError, OSError) as failure:  # OpenSSL may reject the operator's certificate.
            error = reason_of(failure)
            if error != state.error:
                log.warning("web_port_not_opened", port=settings.port, error=error)
        state.version, state.error = settings.version, error

    def reload(self) -> None:
        """Use the node's present certificate and roots for new connections."""
        if self._listener is not None and not self._state.error:  # Otherwise `apply` is repeated.
            self._listener.reload()

    async def close(self) -> None:
        """Close the port, if it is open."""
        listener, self._listener = self._listener, None
        self._state.port, self._state.version, self._state.error = 0, 0, ""
        if listener is not None:
            await listener.close()

    async def _open(self) -> None:
        port = self._settings.port
        _check_containers(self._state, port)
        app = self._make_app()
        add_routes(app, PAGES, has_versions=False)
        app.on_response_prepare.append(add_web_headers)
        options = PortOptions(
            admit=admit,
            names=ServerNames(self._credentials, self._certify),
            option=_OPTION,
            source_of=network_of,
            source_connections_max=SOURCE_CONNECTIONS_MAX,
        )
        address = join_port(self._state.host, port)
        self._listener = await serve_tls(app, address, self._credentials, options=options)
        self._state.port = port

    def _credentials(self) -> Credentials:
        own, settings = self._peers.credentials(), self._settings
        if not settings.certificate_pem:
            return own
        return replace(
            own,
            certificate_pem=settings.certificate_pem.encode(),
            key_pem=settings.key_pem.encode(),
        )

    def _certify(self, asked: Sequence[str]) -> Credentials | None:
        """Issue a certificate for the name that a client asks for, or for this node's addresses."""
        hosts, issued = self._settings.hosts, self._certificate
        if issued is not None and [*asked] == [issued.host]:
            chain_pem, key_pem = issued.chain_pem.encode(), issued.key_pem.encode()
            return replace(self._peers.credentials(), certificate_pem=chain_pem, key_pem=key_pem)
        if self._settings.certificate_pem:
            return None
        if all(ip_of(host) is not None for host in asked):
            public = (host for host in hosts if ip_of(host) is not None)
            return self._peers.credentials_for([*dict.fromkeys((*asked, *public))])
        if hosts and not {*hosts, read_hostname().lower(), "localhost"}.issuperset(asked):
            return None
        return self._peers.credentials_for(asked)

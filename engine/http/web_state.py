"""What all listeners of a daemon share about the HTTPS port. `engine.signin` has the rest."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from aiohttp import web

from engine.http.feature_state import SharedState
from proto.objects import NodePort


class WebState:
    """The state of this manager's HTTPS port.

    Attributes:
        host: the IP address on which the manager listens.
        port: the open port; 0 while there is none.
        version: that of the settings which were last applied or tried; 0 for none.
        error: why they could not be applied; "" if they were.
        shared: what the features on it remember.
    """

    def __init__(
        self,
        container_ports: Callable[[], Iterable[NodePort]] = tuple,
        firewall_warning: Callable[[int], str] = lambda _port: "",
    ) -> None:
        """Begin closed.

        Args:
            container_ports: returns what standalone containers publish here.
            firewall_warning: says which firewall of the host blocks a port, and how to open it;
                "" if none does. It blocks.
        """
        self.container_ports = container_ports
        self.firewall_warning = firewall_warning
        self.host = "0.0.0.0"  # noqa: S104 -- the default of `--listen-addr`
        self.port = 0
        self.version = 0
        self.error = ""
        self.shared = SharedState()

    @property
    def warning(self) -> str:
        """The warning for `info`; "" if all is well."""
        return self.error and f"WARNING: this manager's HTTPS port is not open: {self.error}"


WEB: web.AppKey[WebState] = web.AppKey("web", WebState)

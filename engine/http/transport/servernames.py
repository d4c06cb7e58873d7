"""Chooses the certificate with which the API port answers, by the name that the client asks for.

Managers ask for each other by the names in the certificates of nodes. Other clients ask for the
host name that their user gave, or for none if it was an address. For these a manager issues itself
certificates, since it can have any number of names (`manager/authority/clients.py`).
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable, Sequence

import structlog

from pki.contexts import server_context
from pki.identity import Credentials
from proto.errors import SwarmError

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

HOSTS_MAX = 64
"""How many certificates for host names are kept. Strangers can ask for any name."""
ADDRESSES_MAX = 64

Certify = Callable[[Sequence[str]], Credentials | None]
"""Returns credentials for host names or addresses, quickly; None if there are none for them."""


class ServerNames:
    """The TLS contexts of one listener."""

    def __init__(self, credentials: Callable[[], Credentials], certify: Certify) -> None:
        """Create the contexts.

        Args:
            credentials: returns this node's credentials.
            certify: issues those for other names.
        """
        self._credentials = credentials
        self._certify = certify
        # The addresses of this machine at which clients have connected.
        self._addresses: tuple[str, ...] = ()
        self.reload()

    def reload(self) -> None:
        """Use the present credentials from now on."""
        self._by_name: dict[str, ssl.SSLContext] = {}
        self._of_node = server_context(self._credentials())
        self._of_node.sni_callback = self._choose

    def context_for(self, accepted: socket.socket) -> ssl.SSLContext:
        """Return the context for a connection; the client's request may lead to another one."""
        address = accepted.getsockname()[0].partition("%")[0]
        if address not in self._addresses:
            self._addresses = (*self._addresses, address)[-ADDRESSES_MAX:]
            self._by_name.pop("", None)
        return self._of_node

    def _choose(self, tls: ssl.SSLObject, name: str | None, _: ssl.SSLContext) -> None:
        """Answer a client's request for a name, which is None if the client uses an address."""
        name = (name or "").lower()
        context = self._by_name.get(name)
        if context is None:
            try:
                found = self._certify((name,) if name else self._addresses)
            except SwarmError as error:
                log.warning("host_not_certified", host=name, error=error.message)
                found = None
            if found is None:
                return  # The certificate of the node is the answer.
            context = self._by_name[name] = server_context(found)
            if len(self._by_name) > HOSTS_MAX:
                del self._by_name[next(iter(self._by_name))]
        tls.context = context

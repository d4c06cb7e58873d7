"""Authenticates callers without TLS; `engine.nodes.forwarding.access` has the API port.

An entrance is a middleware that sets the principal of the request's `Call`, or raises an error.
"""

from __future__ import annotations

import asyncio
import pwd
import socket
import struct
import weakref

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from engine.gate.call import CALL
from engine.interfaces.principal import PRINCIPAL_HEADER, Principal
from proto.errors import DeniedError
from proto.text import printable

_PEER_CREDENTIALS = struct.Struct("iII")  # struct ucred in unix(7): pid, uid, gid
_NAMES_KEPT_MAX = 1024


class Entrance:
    """Holds the authentication of an application's listener, which replaces the default."""

    def __init__(self, admit: Middleware) -> None:
        """Begin with a way to authenticate."""
        self.admit = admit


ENTRANCE: web.AppKey[Entrance] = web.AppKey("entrance", Entrance)


def source_of(request: web.Request) -> str:
    """Return the caller's IP address; an IPv4 caller of a dual-stack socket has its plain one."""
    return (request.remote or "").removeprefix("::ffff:")


def reject_voucher(request: web.Request) -> None:
    """Reject a request that names its own principal; call this for every caller but a manager."""
    if PRINCIPAL_HEADER in request.headers:
        raise DeniedError(f"only a manager may send the header {PRINCIPAL_HEADER}: remove it")


class SocketPeers:
    """The entrance of a unix socket. Its file mode has decided who may connect."""

    def __init__(self) -> None:
        """Begin without connections."""
        self._known: weakref.WeakKeyDictionary[object, Principal] = weakref.WeakKeyDictionary()
        self._names = {0: "root"}

    async def __call__(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Take the user that the kernel reports for the connection as the caller."""
        transport = request.transport
        if transport is None:
            raise ConnectionResetError
        principal = self._known.get(transport)
        if principal is None:
            principal = self._known[transport] = await self._peer_of(transport)
        request[CALL].principal = principal
        reject_voucher(request)
        return await handler(request)

    async def _peer_of(self, transport: asyncio.BaseTransport) -> Principal:
        connected = transport.get_extra_info("socket")
        if connected is None or connected.family != socket.AF_UNIX:
            raise DeniedError("this listener cannot authenticate its callers")
        pid, uid, _ = _PEER_CREDENTIALS.unpack(
            connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER_CREDENTIALS.size)
        )
        name = self._names.get(uid)
        if name is None:
            name = await asyncio.to_thread(_user_name, uid)  # It may ask a directory server.
            if len(self._names) < _NAMES_KEPT_MAX:
                self._names[uid] = name
        # The kernel reports 0 for a process outside the daemon's PID namespace.
        return Principal("local", str(uid), name, f"unix:{pid or '-'}")


def _user_name(uid: int) -> str:
    try:
        return printable(pwd.getpwuid(uid).pw_name)
    except KeyError:
        return str(uid)


async def admit_scraper(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Admit whoever connects to the metrics address, which the operator has chosen to open."""
    request[CALL].principal = Principal("scraper", name="scraper", source=source_of(request))
    reject_voucher(request)
    return await handler(request)

"""Passes the webhooks of git servers from this node's proxy to a manager.

HAProxy can reach nothing but tasks, so it hands them over on a socket in its chroot. Only the path
of a webhook, its signature and its body go on.
"""

from __future__ import annotations

import asyncio
import os
import random
import re
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import aiohttp
import structlog
from aiohttp import web

from engine.consistency.leader import LeaderSession
from pki.identity import Credentials
from proto.deployments.gitwire import SIGNATURE_HEADERS, WEBHOOK_BYTES_MAX, WEBHOOK_PATTERN
from proto.errors import SwarmError
from proto.parsing.address import api_port_address
from proto.routing.proxy import PROXY_UID
from proto.sessions.managers import ManagerPeer
from worker.execution.apisockets import bind_socket

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

SECONDS_MAX = 6.0
"""The time for a request's body, and for the response of each manager."""

Managers = Callable[[], Sequence[ManagerPeer]]


async def relay_webhooks(
    path: Path, managers: Managers, credentials: Callable[[], Credentials], rng: random.Random
) -> None:
    """Serve a socket until cancelled; `managers` returns the addresses of their node ports."""
    session = LeaderSession(credentials)
    server = web.Server(partial(_relay, session, managers, rng), access_log=None)
    runner = web.ServerRunner(server, shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.SockSite(runner, bind_socket(path, 0o600)).start()
        os.chown(path, PROXY_UID, PROXY_UID)
        await asyncio.Event().wait()
    finally:
        await asyncio.gather(runner.cleanup(), session.close())


async def _relay(
    session: LeaderSession, managers: Managers, rng: random.Random, request: web.BaseRequest
) -> web.Response:
    if request.method != "POST" or not re.fullmatch(WEBHOOK_PATTERN, request.path):
        return web.Response(status=404)
    try:
        async with asyncio.timeout(SECONDS_MAX):
            body = await request.clone(client_max_size=WEBHOOK_BYTES_MAX).read()
    except TimeoutError, ConnectionError:
        return web.Response(status=408)
    headers = {name: request.headers[name] for name in SIGNATURE_HEADERS if name in request.headers}
    path = request.path.removesuffix("/")
    known = [manager for manager in managers() if manager.node_id]
    for manager in rng.sample(known, len(known)):
        peer = ManagerPeer(manager.node_id, api_port_address(manager.address))
        try:
            async with (
                asyncio.timeout(SECONDS_MAX),
                session.ask(
                    peer, "POST", path, body=body, headers=headers, is_pooled=False
                ) as response,
            ):
                if response.status < web.HTTPInternalServerError.status_code:
                    text = await response.read()
                    return web.Response(
                        status=response.status, body=text, content_type="application/json"
                    )
        except (aiohttp.ClientError, OSError, SwarmError, ValueError) as error:
            log.debug("webhook_not_relayed", node_id=peer.node_id, error=type(error).__name__)
    return web.Response(status=503, text="no manager has accepted the webhook\n")

"""HTTP servers outside the cluster, and requests from there."""

import asyncio
import socket
from http import HTTPStatus
from typing import NamedTuple

import aiohttp
from aiohttp import web

from tests.sim.cluster.client import TIMEOUT_SECONDS
from tests.sim.cluster.outside import Outage


class Response(NamedTuple):
    """The status is 0 if there was no response."""

    status: int
    body: bytes
    headers: dict


def serve_http(cluster, address, respond):
    """Serve port 80 with a function of a request and its body; return the server's `Outage`."""
    loop, outage = cluster.loop, Outage(cluster.loop)

    async def handle(request):
        if await outage.refuses():
            return web.Response(status=HTTPStatus.SERVICE_UNAVAILABLE)
        try:
            return respond(request, await request.read())
        except ConnectionError:
            return web.Response(status=HTTPStatus.BAD_REQUEST)

    async def listen():
        listener = loop.network.create_socket(socket.AF_INET)
        listener.bind((address, 80))
        await loop.create_server(web.Server(handle), sock=listener)

    cluster.start_server(address, listen)
    return outage


class _UnixConnector(aiohttp.UnixConnector):
    async def _create_connection(self, *_arguments):
        connected = self._loop.network.create_socket(socket.AF_UNIX)
        await self._loop.sock_connect(connected, self.path)
        return (await self._loop.create_connection(self._factory, sock=connected))[1]


def send_request(cluster, method, url, body=None, headers=None):
    """Let the cluster run until a request has its response. `http://n1` is that host's socket."""
    host = cluster.hosts.get(url.split("/")[2])

    async def send():
        connector = host and _UnixConnector(str(host.config.socket))
        async with (
            asyncio.timeout(TIMEOUT_SECONDS),
            aiohttp.ClientSession(connector=connector) as session,
            session.request(method, url, data=body, headers=headers, ssl=False) as response,
        ):
            return Response(response.status, await response.read(), response.headers)

    try:
        response = cluster.loop.run_until_complete(send())
    except (aiohttp.ClientError, OSError) as error:
        response = Response(0, type(error).__name__.encode(), {})
    cluster.raise_violations()
    return response

"""The page with the figures, on the socket and on an address of its own."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

import pytest

from engine.http.monitoring.figures import ApiFigures
from engine.server import metrics
from engine.server.metrics import MetricsListener, serve_metrics
from proto.errors import InUseError, InvalidError

if TYPE_CHECKING:
    from tests.unit.engine.conftest import Served


@pytest.fixture
async def listener(served: Served) -> AsyncIterator[MetricsListener]:
    """Serve the same daemon's figures on a free port."""
    listening = await serve_metrics(served.backend, ApiFigures(), "127.0.0.1:0")
    yield listening
    await listening.close()


async def get(listener: MetricsListener, path: str, method: str = "GET") -> bytes:
    """Return the whole answer to a request."""
    async with asyncio.timeout(60):
        reader, writer = await connect(listener)
        writer.write(f"{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode())
        answer = await reader.read()
        writer.close()
    return answer


async def connect(
    listener: MetricsListener,
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open a connection."""
    assert listener.address.startswith("127.0.0.1:")
    return await asyncio.open_connection("127.0.0.1", int(listener.address.split(":")[1]))


async def test_requests_are_counted_by_path_and_not_by_name(served: Served) -> None:
    """What users name does not make new lines; versions of the API are one path."""
    for path in ("/services/a", "/v1.40/services/b", "/nowhere/1", "/nowhere/2"):
        await served.ask("GET", path)
    answer = await served.ask("GET", "/metrics")
    assert answer.headers["content-type"] == "text/plain; version=0.0.4; charset=utf-8"
    lines = answer.body.decode().splitlines()
    assert [line for line in lines if line.startswith("swarm_api_requests_total{")] == [
        'swarm_api_requests_total{method="",path="",code="404"} 2',
        'swarm_api_requests_total{method="GET",path="/services/{id}",code="404"} 2',
    ]
    assert "swarm_api_request_seconds_count 4" in lines


async def test_the_address_serves_nothing_but_the_figures(listener: MetricsListener) -> None:
    """Whoever can connect learns no more of the daemon, and can change nothing."""
    assert b"reads_total 1" in await get(listener, "/metrics")
    for method, path in (("GET", "/info"), ("GET", "/v1.40/metrics"), ("POST", "/metrics")):
        status = (await get(listener, path, method)).split()[1]
        assert status == b"404", (method, path)


async def test_many_who_ask_at_once_get_the_same_page(
    served: Served, listener: MetricsListener
) -> None:
    """Strangers cannot keep the daemon busy by asking again and again."""
    answers = await asyncio.gather(*(get(listener, "/metrics") for _ in range(20)))
    assert all(b"reads_total 1" in answer for answer in answers)
    assert served.backend.metrics_read == 1


async def test_silent_connections_make_room_for_new_ones(listener: MetricsListener) -> None:
    """However many a stranger opens, Prometheus gets its answer."""
    silent = [await connect(listener) for _ in range(2 * metrics.CONNECTIONS_MAX)]
    assert b"reads_total 1" in await get(listener, "/metrics")
    async with asyncio.timeout(60):
        assert await silent[0][0].read() == b""
    for _, writer in silent:
        writer.close()


async def test_a_connection_ends_after_a_while(
    listener: MetricsListener, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A client that asks and never reads would keep its answer in memory otherwise."""
    monkeypatch.setattr(metrics, "CONNECTION_SECONDS_MAX", 0.1)
    reader, writer = await connect(listener)
    async with asyncio.timeout(60):
        assert await reader.read() == b""
    writer.close()


async def test_an_address_that_cannot_be_is_refused(
    served: Served, listener: MetricsListener
) -> None:
    """The message names the option."""
    with pytest.raises(InUseError, match="choose another --metrics-addr"):
        await serve_metrics(served.backend, ApiFigures(), listener.address)
    with pytest.raises(InvalidError, match="is not a port"):
        await serve_metrics(served.backend, ApiFigures(), "metrics:x")

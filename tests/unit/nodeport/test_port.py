"""The node port's server."""

import asyncio
from types import SimpleNamespace

from structlog.testing import capture_logs

from nodeport import port
from raft.limits import Limits


async def test_close_returns_although_the_server_never_stops(monkeypatch):
    """Otherwise the daemon could not end."""
    monkeypatch.setattr(port, "STOP_SECONDS_MAX", 0.01)
    listening = port.ListeningPort(lambda: None, Limits(), add_services=(), interceptors=())
    listening._server = SimpleNamespace(stop=lambda _grace: asyncio.Event().wait())
    with capture_logs() as logs:
        await listening.close()
    assert [entry["event"] for entry in logs] == ["node_port_stop_timed_out"]

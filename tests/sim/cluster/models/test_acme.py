"""The ACME client gets the same from the model as from pebble."""

import asyncio
import contextlib

import pytest
from aiohttp import web
from msgspec.structs import replace

from manager.certificates.settings import _new_account
from manager.certificates.supplied import read_supplied
from manager.controllers.certificates.child import run_job
from manager.controllers.certificates.messages import Job
from proto.clock import SystemClock
from proto.objects.certificates import (
    AcmeOrder,
    DnsSettings,
    IssuerSettings,
    ManagedCertificate,
    certificate_id,
)
from proto.world import enter_world
from tests.integration.engine.certificates.conftest import pebble  # noqa: F401 -- a fixture
from tests.sim.cluster.models import acme
from tests.sim.cluster.programs import model_programs
from tests.sim.seeded import SeededWorld


@contextlib.asynccontextmanager
async def _serve_model(_server, fetch):
    authority = acme.Authority(asyncio.get_running_loop(), SystemClock(), fetch)
    world = SeededWorld(0, SystemClock(), model_programs(acme.PROGRAMS))
    with authority.install(), enter_world(world):
        yield IssuerSettings(directory=acme.DIRECTORY)


@contextlib.asynccontextmanager
async def _serve_pebble(server, fetch):
    async def prove(request):
        return web.Response(text=fetch(request.url.host, request.path))

    await (runner := web.ServerRunner(web.Server(prove))).setup()
    await web.TCPSite(runner, "127.0.0.1", server.http_port).start()
    try:
        directory = f"https://localhost:{server.port}/dir"
        yield IssuerSettings(directory=directory, ca_pem=server.ca_file.read_text())
    finally:
        await runner.cleanup()


@pytest.mark.parametrize("serve", [_serve_model, _serve_pebble])
async def test_orders_are_validated_and_resumed(serve, pebble, tmp_path):  # noqa: F811 -- the fixture
    """By HTTP-01 and DNS-01; a wrong proof and a lost account are reported."""
    account, placed, hook = _new_account(), [], tmp_path / "hook"
    hook.write_text(f'#!/bin/sh\ntouch "{pebble.folder}/$2$3"\n')
    hook.chmod(0o700)

    def fetch(host, path):
        return f"{path.rpartition('/')[2]}.{account.thumbprint}" * (host == "a.test")

    async def store(ordered):
        placed.append(AcmeOrder(ordered.url, account.url, ordered.key_pem))

    async def order(host, resumed=None):
        row = ManagedCertificate(certificate_id("acme", host), order=resumed)
        return await run_job(Job(settings, account, row, is_order=True), store)

    async with serve(pebble, fetch) as given:
        settings = replace(given, dns=DnsSettings(hook=str(hook), wait_seconds=0))
        account = replace(account, url=(await run_job(Job(settings, account), store)).url)
        for host in ("a.test", "*.w.test"):
            issued = await order(host)
            found = read_supplied(issued.chain_pem.encode(), placed[-1].key_pem.encode())
            assert found.problem_for(host) == ""
        assert await order(host, placed[-1]) == issued
        failed = await order("b.test")
        assert failed.is_final
        assert "(unauthorized)" in failed.message
        account = replace(account, url=account.url + "0")
        assert (await order("a.test")).is_account_lost

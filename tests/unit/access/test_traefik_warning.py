"""A deployment with Traefik's labels warns while the proxy holds Traefik's ports."""

import pytest

from manager.control import proxy
from manager.proxy.traefik import traefik_warnings
from proto.routing.proxywire import ProxySpec
from tests.unit.access.conftest import spec_of


@pytest.mark.parametrize(
    ("settings", "labels", "warns"),
    [
        (ProxySpec(), {}, True),
        (None, {}, False),
        (ProxySpec(http_port=8080, https_port=8444), {}, False),
        (ProxySpec(), {"swarm.route": "a.test:80"}, False),
        (ProxySpec(), {"traefik.enable": "false"}, False),
    ],
)
async def test_warning_needs_the_ports_and_no_route(world, settings, labels, warns):
    """Otherwise the service is served, or not meant to be."""
    if settings is not None:
        await world.control.transact(lambda tx: proxy.enable(tx, settings))
    spec = spec_of("web", labels={"traefik.http.routers.r.rule": "Host(`a.test`)"} | labels)
    assert bool(traefik_warnings(world.control.view(), spec)) == warns

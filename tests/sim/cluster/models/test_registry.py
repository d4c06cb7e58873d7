"""The model of an outside registry serves an image as docker-registry does."""

import contextlib
import json

import aiohttp
import pytest

from tests.sim.cluster.models.registry import Registry
from tests.support.mockregistry import digest
from tests.support.registries import running_registry


async def _push(session, base, registry):
    for name, data in registry.blobs.items():
        async with session.post(f"{base}/blobs/uploads/") as begun:
            url = f"{begun.headers['Location']}&digest={name}"
        (await session.put(url, data=data)).release()
    kind, data = registry.manifests["1"]
    (await session.put(f"{base}/manifests/1", data=data, headers={"Content-Type": kind})).release()


@pytest.mark.parametrize("is_real", [False, True])
async def test_manifests_and_blobs_are_served(is_real, tmp_path):
    """An unknown tag has status 404."""
    registry = Registry()
    image = registry.add_image("1", "/web")
    async with contextlib.AsyncExitStack() as stack:
        session = aiohttp.ClientSession(
            headers={"Accept": image["mediaType"]}, raise_for_status=True
        )
        await stack.enter_async_context(session)
        if is_real:
            base = f"http://{stack.enter_context(running_registry(tmp_path / 'r')).address}/v2/web"
            await _push(session, base, registry)
        else:
            base = f"http://{stack.enter_context(registry.serving())}/v2/web"
        async with session.head(f"{base}/manifests/1") as response:
            assert response.headers["Docker-Content-Digest"] == image["digest"]
        async with session.get(f"{base}/manifests/{image['digest']}") as response:
            assert response.content_type == image["mediaType"]
            manifest = json.loads(await response.read())
        for blob in (manifest["config"], *manifest["layers"]):
            async with session.get(f"{base}/blobs/{blob['digest']}") as response:
                assert digest(await response.read()) == blob["digest"]
        with pytest.raises(aiohttp.ClientResponseError, match="404"):
            await session.get(f"{base}/manifests/2")

"""A proxy whose daemon is gone."""

import pytest

from tests.netns.proxy.harness import get, until
from worker.proxy import scripts

pytestmark = pytest.mark.netns


async def test_proxy_without_a_daemon_exits_once_it_has_lost_all_tasks(site, monkeypatch):
    """Until then it serves the routes that it can."""
    usual = f"core.sleep({scripts.ORPHAN_SECONDS})"
    monkeypatch.setattr(scripts, "TEXT", scripts.TEXT.replace(usual, "core.msleep(10)"))
    await site.serve(["web.1", "blog.1"], web="shop.test:8000", blog="blog.test:8000")
    await site.proxy.close()
    await site.tasks.pop("web.1").stop()
    for _ in range(5):
        assert (await get("shop.test")).status == 503
        assert (await get("blog.test")).task == "blog.1"
    await site.tasks.pop("blog.1").stop()

    async def is_closed():
        try:
            await get("blog.test")
        except OSError:
            return not site.pids
        return False

    await until(is_closed)

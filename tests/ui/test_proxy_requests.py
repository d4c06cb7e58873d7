"""How often Chromium's requests reach tasks that fail them."""

import asyncio

import pytest
from playwright.async_api import async_playwright

from tests.netns.proxy.conftest import namespace, site  # noqa: F401 -- fixtures
from tests.netns.proxy.faults import FAULTS, FaultyTasks
from tests.support import needs

pytestmark = pytest.mark.netns

_FETCH = """async ([path, method, bytes]) => {
  const body = bytes ? new Uint8Array(bytes) : null;
  await fetch("/");
  await fetch(path, { method, body }).then((response) => response.text()).catch(() => {});
}"""
REQUESTS = (("GET", 0), ("POST", 10), ("POST", 1 << 21))


@pytest.mark.capability("a browser's request runs at most once")
@pytest.mark.parametrize("scheme", ["https", "http"])
async def test_browser_request_runs_at_most_once(site, scheme):  # noqa: F811 -- the fixture
    """It speaks HTTP/2 with TLS, and HTTP/1.1 without. Only a GET is repeated, by the proxy."""
    async with FaultyTasks().running() as tasks, async_playwright() as playwright:
        await site.serve(tasks.servers, web="shop.test:8000,http,timeout=2s")
        flags = ["--no-proxy-server", "--host-resolver-rules=MAP shop.test 127.0.0.1"]
        browser = await playwright.chromium.launch(
            executable_path=needs.program("chromium"), args=flags
        )
        page = await browser.new_page(ignore_https_errors=True)
        await page.goto(f"{scheme}://shop.test/")
        expected = {}
        for fault in FAULTS:
            for method, size in REQUESTS:
                path = f"/{fault}/{method}{size}"
                await asyncio.wait_for(page.evaluate(_FETCH, [path, method, size]), 60)
                is_repeated = method == "GET" and fault not in ("gateway", "partial", "silent")
                expected[path] = 2 if is_repeated else 1
        await browser.close()
        await site.proxy.apply(None)
    assert {path: tasks.received[path] for path in expected} == expected

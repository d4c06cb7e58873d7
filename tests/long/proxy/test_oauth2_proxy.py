"""Chromium signs in at conda-forge's oauth2-proxy through `forward-auth`."""

import asyncio
import base64
import hashlib
import json

import pytest
from playwright.async_api import async_playwright

from proto.routing.proxy import Server
from tests.long.machines.environments import conda_program
from tests.netns.proxy.conftest import namespace, site  # noqa: F401 -- fixtures
from tests.netns.proxy.harness import get, until
from tests.support import needs

SERVER = Server(task_id="sso.1", address="127.2.0.1", port=8000)
URL = "https://wiki.test/page?a=b"


@pytest.fixture(scope="module")
def program():
    """Fetch oauth2-proxy, before the test leaves the machine's network."""
    return conda_program("oauth2-proxy")


async def test_browser_signs_in_and_returns_to_its_page(program, site):  # noqa: F811 -- the fixture
    """With the options of the manual, and a password file in place of a provider."""
    digest = base64.b64encode(hashlib.sha1(b"secret", usedforsecurity=False).digest()).decode()
    (site.directory / "users").write_text(f"alice:{{SHA}}{digest}\n")
    process = await asyncio.create_subprocess_exec(
        *(program, "--reverse-proxy", "--set-xauthrequest", "--upstream=static://202"),
        *(f"--http-address={SERVER.address}:8000", f"--htpasswd-file={site.directory}/users"),
        *("--client-id=a", "--client-secret=b", f"--cookie-secret={'c' * 32}", "--email-domain=*"),
    )

    async def is_asked_to_sign_in():
        return (await get("wiki.test", headers=["X-Auth-Request-User: root"])).status == 403

    try:
        routes = {"web": "wiki.test:8000,forward-auth=sso:8000", "sso": "wiki.test/oauth2:8000"}
        await site.serve(["web.1", SERVER], **routes)
        await until(is_asked_to_sign_in)
        async with async_playwright() as playwright:
            flags = ["--no-proxy-server", "--host-resolver-rules=MAP wiki.test 127.0.0.1"]
            browser = await playwright.chromium.launch(
                executable_path=needs.program("chromium"), args=flags
            )
            page = await browser.new_page(ignore_https_errors=True)
            await page.goto(URL)
            assert site.tasks["web.1"].requests == []
            await page.fill("[name=username]", "alice")
            await page.fill("[name=password]", "secret")
            await page.press("[name=password]", "Enter")
            seen = json.loads(await page.inner_text("pre"))
            assert (page.url, seen["headers"]["x-auth-request-user"]) == (URL, ["alice"])
            await browser.close()
    finally:
        process.kill()
        await process.wait()

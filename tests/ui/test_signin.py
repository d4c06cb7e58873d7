"""Signing in with a second factor, and at an OIDC provider."""

import json
import re
import subprocess
import sys
import time

import pytest
from playwright.sync_api import expect

from manager.control.signin.totp import code_at
from tests.integration.cluster.conftest import _eventually
from tests.ui.browser import chromium
from tests.ui.site import PASSWORD

pytestmark = pytest.mark.integration

HOSTS = (1, 0)
ISSUER = "http://127.0.0.1:9400"


@pytest.fixture(scope="module")
def browser(site):
    """Chromium in the manager's network, so that both reach the provider on a loopback address."""
    with chromium(site.cluster.lab, site.cluster.host("m1")) as found:
        yield found


@pytest.fixture
def provider(site):
    """The provider `sso`, which knows the user erin."""
    enter = ["nsenter", "-t", str(site.cluster.host("m1").init_pid), "-n", sys.executable]
    user = '{"sub": "erin", "preferred_username": "erin"}'
    command = [*enter, "-m", "oidc_provider_mock", "--port", "9400", "--require-nonce", "true"]
    command += ["--user-claims", user]
    options = ("--type", "oidc", "--url", ISSUER, "--client-id", "swarm", "--secret-stdin")

    def is_added():
        arguments = ("auth-provider", "create", "sso", *options)
        return site.cluster.swarm("m1", *arguments, data="secret", check=False).returncode == 0

    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            _eventually(is_added)
            yield
        finally:
            process.kill()


def post_as_user(tab, path, body):
    """Make a request with the session of a tab, and return the response's text."""
    script = """async ([path, body]) => {
      const headers = { "Swarm-CSRF-Token": localStorage.getItem("swarm.csrf") };
      headers["Content-Type"] = "application/json";
      return (await fetch(path, { method: "POST", headers, body: JSON.stringify(body) })).text();
    }"""
    return tab.page.evaluate(script, [path, body])


def test_totp_code_is_asked_for_after_the_password(site, new_tab):
    """A wrong code keeps the form."""
    site.add_user("dana")
    first = new_tab()
    first.sign_in("dana", PASSWORD)
    secret = json.loads(post_as_user(first, "/signin/v1/totp", {"Password": PASSWORD}))["Secret"]
    step = int(time.time() // 30)
    assert post_as_user(first, "/signin/v1/totp/confirm", {"Code": code_at(secret, step)}) == ""

    tab = new_tab()
    tab.open("/")
    tab.page.get_by_label("User name").fill("dana")
    tab.page.get_by_label("Password").fill(PASSWORD)
    tab.button("Sign in").click()
    code = tab.page.get_by_label("TOTP code")
    expect(code).to_be_focused()
    tab.page.get_by_label("User name").fill("somebody")
    expect(code).to_have_count(0)
    tab.page.get_by_label("User name").fill("dana")
    tab.button("Sign in").click()
    code.fill(code_at(secret, step))
    code.press("Enter")
    expect(tab.main.get_by_role("alert")).to_contain_text("has been used already")
    code.fill(code_at(secret, int(time.time() // 30) + 1))
    code.press("Enter")
    tab.wait_for("Application overview")
    tab.open("/profile")
    expect(tab.row("(this one)")).to_have_count(1)


@pytest.mark.usefixtures("provider")
def test_oidc_returns_to_the_page_that_was_asked_for(new_tab):
    """A response that this tab has not asked for is rejected."""
    tab = new_tab()
    tab.open("/oidc?code=x&state=y")
    expect(tab.main.get_by_role("alert")).to_contain_text("not started in this tab")
    # The provider's page links to a style sheet on the internet, which must not be requested.
    tab.context.route(re.compile(r"^https://[a-z]"), lambda route: route.abort())
    tab.open("/services?q=web")
    tab.button("Continue with sso").click()
    tab.page.get_by_role("button", name="erin").click()
    tab.wait_for("Services")
    expect(tab.main.get_by_label("Search services")).to_have_value("web")
    expect(tab.page.get_by_role("link", name="erin")).to_be_visible()
    tab.errors[:] = [error for error in tab.errors if not error.startswith("request to another")]

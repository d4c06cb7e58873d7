"""The page of HTTPS routes, with a real proxy."""

import re

import pytest
from playwright.sync_api import expect

from tests.integration.cluster.conftest import _eventually
from tests.ui.test_pages import faults_of

pytestmark = pytest.mark.integration


def test_routes_show_their_tasks_and_certificates(site, admin):
    """A route appears without a reload, and so does a domain that is assigned on the page."""
    admin.open("/routes")
    site.swarm("proxy", "enable", "--issuer", "cluster")
    for name, replicas in (("shop", "2"), ("idle", "0")):
        site.swarm(
            *("service", "create", "-d", "--name", name, "--replicas", replicas),
            *("--route", f"{name}.test:80", "web:1"),
        )
    shop = admin.main.locator("tr", has_text="shop.test")
    expect(shop).to_contain_text("2 of 2")
    expect(shop).to_contain_text("cluster, expires")
    expect(admin.main.locator("tr", has_text="idle.test")).to_contain_text("0 of 0")

    admin.button("Assign domain").click()
    admin.dialog.get_by_label("Domain").fill("team.example.com")
    admin.dialog.get_by_label("Collection").select_option("/Shared")
    admin.dialog.get_by_role("button", name="Assign", exact=True).click()
    expect(admin.main.locator("tr", has_text="team.example.com")).to_contain_text("/Shared")
    assert "team.example.com" in site.swarm("domain", "ls")
    assert faults_of(admin, "routes-in-use") == []


def test_a_service_gets_an_address_in_forms(site, admin):
    """The address is shown, found and served, and its requests are in the access log."""
    site.swarm("proxy", "disable")
    site.swarm("service", "create", "-d", "--name", "blog", "web:1")
    admin.go("Routes")
    assert (
        admin.act("Enable proxy", {"Log each request": True}) == "swarm proxy enable --access-log"
    )
    expect(
        admin.main.get_by_role("table", name="proxy nodes").get_by_text("Running")
    ).to_have_count(2)
    values = {"Service": "blog", "Host name": "https://old.test/", "Container port": "80"}
    assert admin.act("Add route", values) == "swarm service update --route-add old.test:80 blog"
    admin.act("Edit old.test", {"Host name": "old.example.com", "Options": "allow=192.0.2.0/24"})
    _eventually(lambda: site.get("/proxy/v1/certificates?host=old.example.com"))
    admin.button("Private CA").click()
    admin.fill({"Domains": "example.com"})
    with admin.page.expect_download():
        assert admin.submit() == "swarm proxy ca --domain example.com"
    admin.button("Edit old.example.com").click()
    admin.fill({"Host name": "old.test", "Options": ""})
    expect(admin.dialog).to_contain_text("old.example.com no longer checks the client's address")
    admin.dialog.get_by_role("button", name="Save anyway").click()
    admin.dialog.wait_for(state="detached")
    command = admin.act("Edit old.test", {"Host name": "blog.test", "Options": "hsts"})
    assert command == "swarm service update --route-rm old.test --route-add blog.test:80,hsts blog"
    assert site.get("/services/blog")["Spec"]["Labels"] == {"swarm.route": "blog.test:80,hsts"}
    expect(admin.row("blog.test")).to_contain_text(re.compile("1 of 1.*cluster, expires"))
    chain = site.get("/proxy/v1/certificates?host=blog.test")[0]["Chain"]
    admin.act("Renew the certificate of blog.test")
    _eventually(lambda: site.get("/proxy/v1/certificates?host=blog.test")[0]["Chain"] != chain)
    with admin.page.expect_download() as download:
        admin.button("Private CA").click()
    ca = download.value.path()
    _eventually(lambda: "hello" in site.fetch("https://blog.test/index.html", ca, "w1"))
    faults = faults_of(admin, "routes-with-proxy")
    admin.link("Access log of w1").click()
    expect(admin.row("GET blog.test/index.html").first).to_contain_text("200")
    faults += faults_of(admin, "access-log")

    admin.go("Services")
    expect(admin.link("blog.test")).to_have_attribute("href", "https://blog.test")
    site.swarm("proxy", "enable", "--https-port", "444")
    expect(admin.link("blog.test:444")).to_have_attribute("href", "https://blog.test:444")
    admin.page.keyboard.press("Control+k")
    admin.dialog.get_by_label("Name").fill("https://blog.test")
    admin.page.keyboard.press("Enter")
    admin.wait_for("blog")
    admin.section("Settings")
    expect(admin.main).to_contain_text("1 at a time, start-first")
    admin.act("Remove blog.test")
    expect(admin.main).to_contain_text("1 at a time, stop-first")
    assert faults == []

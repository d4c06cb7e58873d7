"""The page of HTTPS routes, with a real proxy."""

import pytest
from playwright.sync_api import expect

from tests.ui.test_pages import faults_of

pytestmark = pytest.mark.integration


def test_routes_show_their_tasks_and_certificates(site, admin):
    """A route appears without a reload, and so does a domain that is assigned on the page."""
    admin.open("/routes")
    site.swarm("proxy", "enable", "--issuer", "cluster")
    for name, replicas in (("shop", "2"), ("idle", "0")):
        site.swarm(
            *("service", "create", "-d", "--name", name, "--replicas", replicas),
            *("--route", f"{name}.example.com:80", "web:1"),
        )
    shop = admin.main.locator("tr", has_text="shop.example.com")
    expect(shop).to_contain_text("2 of 2")
    expect(shop).to_contain_text("cluster, expires")
    expect(admin.main.locator("tr", has_text="idle.example.com")).to_contain_text("0 of 0")

    admin.button("Assign domain").click()
    admin.dialog.get_by_label("Domain").fill("team.example.com")
    admin.dialog.get_by_label("Collection").select_option("/Shared")
    admin.dialog.get_by_role("button", name="Assign", exact=True).click()
    expect(admin.main.locator("tr", has_text="team.example.com")).to_contain_text("/Shared")
    assert "team.example.com" in site.swarm("domain", "ls")
    assert faults_of(admin, "routes-in-use") == []

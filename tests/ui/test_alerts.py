"""The page for alerts, silences, channels and their settings."""

import hmac

import pytest
from playwright.sync_api import expect

from tests.integration.cluster.conftest import _eventually as eventually
from tests.support.alertreceiver import URL, run_receiver
from tests.ui.callers import signed_in
from tests.ui.test_pages import faults_of

pytestmark = pytest.mark.integration

HOSTS = (1, 0)
CRASH = ("--restart-delay", "10ms", "--entrypoint", "false", "web:1")


@pytest.fixture(scope="module")
def receiver(site):
    """A server for webhooks."""
    with run_receiver(site.cluster.lab) as found:
        yield found


def test_an_alert_is_sent_marked_silenced_and_resolved(site, receiver, admin):
    """The channel is added in the browser, which shows its key once and never its URL."""
    admin.go("Alerts")
    admin.link("Add a channel").click()
    admin.button("Add channel").click()
    admin.fill({"Name": "ops", "URL": f"{URL}/hook?token=sesame"})
    admin.dialog.get_by_label("Send log lines").check()
    expect(admin.dialog.locator(".command")).to_have_text(
        "swarm alert channel add --logs ops --url-stdin < FILE"
    )
    admin.dialog.locator("button[type=submit]").click()
    key = admin.dialog.locator("pre").inner_text()
    admin.dialog.get_by_role("button", name="Done").click()
    assert admin.act("Test ops") == "swarm alert channel test ops"
    (request,) = receiver.read("/hook")
    signature = hmac.digest(key.encode(), request["body"].encode(), "sha256").hex()
    assert request["headers"]["X-Swarm-Signature"] == f"sha256={signature}"

    with receiver.down():
        site.swarm("service", "create", "-d", "--name", "broken", *CRASH)
        expect(admin.main.get_by_role("alert")).to_contain_text("Messages to ops fail")
        assert "sesame" not in admin.page.content()
        faults = faults_of(admin, "alert-channels")
    admin.section("Alerts")
    expect(admin.row("service/broken")).to_contain_text("Its page has the error")
    admin.main.get_by_text("Log of the first failed task").click()
    expect(admin.row("service/broken")).to_contain_text("It wrote no output.")
    command = admin.act("Silence service/broken", {"For": "90m"})
    assert command == "swarm alert silence service/broken --for 90m"
    expect(admin.row("service/broken")).to_contain_text("Silenced until")
    faults += faults_of(admin, "alerts")

    admin.link("service/broken").click()
    admin.section("History")
    expect(admin.main.locator("figure").first.locator(".chart-alert")).to_have_count(1)
    expect(admin.main.locator(".history-marks")).to_contain_text("broken keeps failing")
    faults += faults_of(admin, "alert-marks")

    admin.open("/alerts/silences")
    command = admin.act("End the silence of service/broken")
    assert (command, site.get("/alerts/v1/silences")) == (
        "swarm alert unsilence service/broken",
        [],
    )
    site.swarm("service", "rm", "broken")
    eventually(lambda: site.get("/alerts/v1/alerts") == [], within=120)
    admin.section("Alerts")
    admin.button("All").click()
    expect(admin.row("service/broken")).to_contain_text("Resolved")
    admin.section("Channels")
    assert admin.act("Remove ops") == "swarm alert channel rm ops"
    assert (site.get("/alerts/v1/channels"), faults) == ([], [])


def test_an_administrator_sets_the_heartbeat_and_a_teams_targets(site, receiver, admin, new_tab):
    """A user has no settings, and can add a channel only once its target is allowed."""
    site.post("/access/v1/collections", {"Path": "/Shared/shop"})
    site.add_user("alice")
    grant = {"Subject": "alice", "Role": "restricted-control", "Collection": "/Shared/shop"}
    site.post("/access/v1/grants", grant)
    alice = signed_in(new_tab, "alice")
    alice.open("/alerts/channels")
    tabs = alice.page.get_by_role("navigation", name="Sections").get_by_role("link")
    expect(tabs).to_have_text(["Alerts", "Silences", "Channels"])
    alice.button("Add channel").click()
    alice.fill({"Name": "shop", "URL": f"{URL}/teams/shop", "Collection": "/Shared/shop"})
    alice.dialog.locator("button[type=submit]").click()
    expect(alice.dialog.get_by_role("alert")).to_contain_text("not an allowed target")

    admin.open("/alerts/settings")
    assert admin.act("Allow target", {"Target": f"{URL}/teams"}) == f"swarm alert allow {URL}/teams"
    alice.dialog.locator("button[type=submit]").click()
    expect(alice.dialog).to_contain_text("Copy the key")
    assert [row["Collection"] for row in site.get("/alerts/v1/channels")] == ["/Shared/shop"]

    admin.act("Set URL", {"URL": f"{URL}/ping"})
    expect(admin.main).to_contain_text(f"calls a URL at {URL}")
    assert (receiver.read("/ping") != [], faults_of(admin, "alert-settings")) == (True, [])
    assert admin.act("Turn off") == "swarm alert heartbeat --disable"
    assert admin.act(f"Remove {URL}/teams") == f"swarm alert disallow {URL}/teams"
    settings = site.get("/alerts/v1/settings")
    assert (settings["Heartbeat"], settings["AllowedTargets"]) == ("", [])

"""A new team's first day, and the loss of managers under an open page."""

import re

import pytest
from playwright.sync_api import expect

from tests.integration.cluster.conftest import _eventually
from tests.ui.site import PASSWORD

pytestmark = pytest.mark.integration

HOSTS = (3, 0)
SHOP = "/Shared/shop"
COMPOSE = """\
services:
  web:
    image: web:1
    environment: {{VERSION: "{version}"}}
    deploy:
      replicas: {replicas}
      update_config: {{monitor: 1s}}
"""


def set_up_team(admin):
    """Give the team ops/web, with alice, control of `SHOP`."""
    admin.go("Users")
    admin.act("Create user", {"Name": "alice", "Password": PASSWORD})
    admin.go("Teams")
    admin.act("Create organization", {"Name": "ops"})
    admin.act("Create team", {"Name": "ops/web", "Members": "alice"})
    admin.go("Collections")
    admin.act("Create collection", {"Path": SHOP})
    admin.go("Grants")
    admin.act("Create grant", {"Subject": "ops/web", "Role": "full-control", "Collection": SHOP})
    expect(admin.row("ops/web")).to_contain_text(SHOP)


def deploy_first_version(alice):
    """Deploy `shop`, after correcting an error that the editor marks."""
    alice.link("Deploy stack").click()
    alice.main.get_by_label("Stack name").fill("shop")
    alice.main.get_by_label("Collection").select_option(SHOP)
    alice.write_compose(COMPOSE.format(version=1, replicas="one"))
    expect(alice.main.get_by_role("list", name="Problems")).to_contain_text("Line 6")
    expect(alice.main.locator(".cm-lint-marker-error")).to_be_visible()
    alice.write_compose(COMPOSE.format(version=1, replicas=1))
    alice.button("Review plan").click()
    expect(alice.dialog).to_contain_text(re.compile(r"Create\s*service shop_web"))
    assert alice.violations() == []
    assert alice.submit() == f"swarm stack deploy -c compose.yaml --collection {SHOP} shop"
    expect(alice.row("shop_web")).to_contain_text("Running")


@pytest.mark.capability("web UI")
def test_new_team_from_the_first_administrator_to_the_audit_log(site, new_tab):
    """Everything but sharing the image is done in the browser."""
    admin = new_tab()
    admin.open(site.setup_path)
    admin.page.get_by_label("Password", exact=True).fill(PASSWORD)
    admin.page.get_by_label("Repeat the password").fill(PASSWORD)
    admin.button("Create administrator").click()
    admin.link("Cluster: 3 nodes ready").click()
    expect(admin.main.locator(".map-node")).to_have_count(3)
    assert admin.violations() == []
    set_up_team(admin)
    for host in site.hosts:
        site.get("/access/v1/collections", host)  # This waits until the manager has caught up.
        site.cluster.swarm(host, "image", "move", "--collection", SHOP, "web:1")

    alice = new_tab(color_scheme="dark")
    alice.sign_in("alice", PASSWORD)
    expect(alice.page.get_by_role("link", name="Audit log")).to_have_count(0)
    deploy_first_version(alice)
    alice.link("shop_web").click()
    alice.wait_for("shop_web")
    alice.section("Logs")
    expect(alice.main.get_by_role("log")).to_contain_text("shop_web.1 web 1 is up")
    alice.section("Terminal")
    screen = alice.main.locator(".xterm-rows")
    expect(screen).to_contain_text("#")
    alice.page.keyboard.type("echo version-$VERSION\n")
    expect(screen).to_contain_text("version-1")
    assert alice.violations() == []

    alice.link("shop").click()
    alice.link("Edit").click()
    alice.write_compose(COMPOSE.format(version=2, replicas=1))
    alice.act("Review plan")
    alice.wait_for("shop")
    alice.section("Logs")
    expect(alice.main.get_by_role("log")).to_contain_text("web 2 is up")
    expect(alice.main).to_contain_text("revision 2")
    assert alice.act("Roll back") == "swarm stack rollback shop 1"
    expect(alice.main.locator(".log-line").last).to_contain_text("web 1 is up")

    admin.go("Audit log")
    admin.main.get_by_label("Search records").fill("stack.rollback")
    expect(admin.row("alice").first).to_contain_text("shop")
    assert admin.violations() == []


def leader_of(site):
    """Return the host name of the leader."""

    def leaders():
        return [node for node in site.get("/nodes") if node["ManagerStatus"].get("Leader")]

    return _eventually(leaders)[0]["Description"]["Hostname"]


def watch_nodes(new_tab, manager, user):
    """Return a tab of one manager that shows the list of nodes."""
    tab = new_tab(manager)
    tab.sign_in(user, PASSWORD)
    tab.go("Nodes")
    expect(tab.row("Leader")).to_have_count(1)
    tab.page.evaluate("window.isFirstLoad = true")
    return tab


@pytest.mark.capability("web UI without its leader")
def test_leader_is_killed_under_open_pages(site, new_tab):
    """The page of another manager goes on, and the leader's own recovers without a reload."""
    site.add_user("operator", is_admin=True)
    leader = leader_of(site)
    follower = next(host for host in site.hosts if host != leader)
    near, far = (watch_nodes(new_tab, host, "operator") for host in (leader, follower))

    site.cluster.lab.kill_daemon(leader)
    try:
        expect(near.main).to_contain_text("Connection lost")
        expect(near.main.locator("tbody tr")).to_have_count(3)
        expect(far.row(leader)).to_contain_text(re.compile("Unknown|Unreachable|Down"))
        expect(far.row("Leader").filter(has_not_text=leader)).to_have_count(1)
        far.link(follower).click()
        far.act("Edit labels", {"Labels": "after=failover"})
    finally:
        site.cluster.lab.start(leader)

    expect(near.row(follower)).to_contain_text("after=failover")
    expect(near.main.locator(".banner")).to_be_empty()
    assert [tab.page.evaluate("window.isFirstLoad") for tab in (near, far)] == [True, True]


def test_lost_quorum_is_shown_until_it_is_back(site, new_tab):
    """A page that is loaded meanwhile recovers too."""
    site.add_user("watcher", is_admin=True)
    tab = watch_nodes(new_tab, "m1", "watcher")
    for host in ("m2", "m3"):
        site.cluster.lab.kill_daemon(host)
    expect(tab.main).to_contain_text("No quorum")
    expect(tab.main.locator("tbody tr")).to_have_count(3)
    second = tab.context.new_page()
    second.goto(tab.page.url)
    expect(second.get_by_role("alert").first).to_contain_text("quorum")
    site.cluster.lab.start("m2")
    for page in (tab.page, second):
        expect(page.locator("tbody tr", has_text="Leader")).to_have_count(1)
        expect(page.locator(".banner")).to_be_empty()

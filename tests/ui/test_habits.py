"""What holds on all pages: addresses, the back button, the keyboard, themes, rights, sessions."""

import re

import pytest
from playwright.sync_api import expect

from tests.ui.browser import PHONE
from tests.ui.site import PASSWORD

pytestmark = pytest.mark.integration

HOSTS = (1, 0)
SERVICES = 300


@pytest.fixture(scope="module", autouse=True)
def _many_services(site):
    template = {"ContainerSpec": {"Image": "web:1"}}
    shared = {"TaskTemplate": template, "Mode": {"Replicated": {"Replicas": 0}}}
    shared["Labels"] = {"com.docker.stack.namespace": "app"}
    services = [{"Spec": {"Name": f"app_{i}", **shared}} for i in range(SERVICES)]
    site.post("/stacks/v1/app/deploy", {"Services": services})


def test_filter_order_and_scroll_position_survive(site, admin):
    """They survive a change of the cluster, the back button and a reload."""
    admin.go("Services")
    admin.main.get_by_label("Search services").fill("app_1")
    admin.button("Name").click()
    admin.button("Name").click()
    expect(admin.main).to_contain_text(f"111 of {SERVICES}")
    assert admin.main.locator("tbody tr").count() < 60
    admin.page.evaluate("scrollTo(0, 2200)")
    expect(admin.link("app_145")).to_be_in_viewport()
    site.swarm("service", "scale", "--detach", "app_145=1")
    expect(admin.row("app_145")).to_contain_text("1/1")
    admin.link("app_145").click()
    admin.wait_for("app_145")
    for move in (admin.page.go_back, admin.page.reload):
        move()
        expect(admin.link("app_145")).to_be_in_viewport()
        expect(admin.main.get_by_label("Search services")).to_have_value("app_1")
        assert admin.page.evaluate("scrollY") == 2200


def test_keyboard_alone(site, admin):
    """Find a service, scale it, and get the focus back."""
    keyboard = admin.page.keyboard
    expect(admin.row("app")).to_have_count(1)
    keyboard.press("Control+k")
    expect(admin.dialog.get_by_label("Name")).to_be_focused()
    keyboard.type("app_277\n")
    admin.wait_for("app_277")
    admin.button("Scale").focus()
    keyboard.press("Enter")
    expect(admin.dialog.get_by_label("Replicas")).to_be_focused()
    keyboard.press("ArrowUp")
    keyboard.press("Enter")
    expect(admin.dialog).to_have_count(0)
    expect(admin.button("Scale")).to_be_focused()
    assert site.get("/services/app_277")["Spec"]["Mode"]["Replicated"]["Replicas"] == 1
    keyboard.press("/")
    expect(admin.main.get_by_label("Search tasks")).to_be_focused()


def test_theme_is_kept_and_the_menu_opens_on_a_phone(admin):
    """The menu closes again after a choice."""
    admin.page.set_viewport_size(PHONE)
    admin.page.get_by_role("button", name="Menu").click()
    admin.page.get_by_role("button", name="Use the dark theme").click()
    admin.go("Applications")
    expect(admin.page.get_by_role("navigation", name="Main")).to_be_hidden()
    admin.page.reload()
    admin.wait_for("Application overview")
    expect(admin.page.locator("html")).to_have_attribute("data-theme", "dark")


def test_rights_and_the_session_change_under_an_open_page(site, new_tab):
    """A button that is not allowed says why."""
    site.add_user("viewer")
    tab = new_tab()
    tab.sign_in("viewer", PASSWORD)
    tab.open("/services/app_7")
    expect(tab.main).to_contain_text("No such service")
    site.post("/access/v1/grants", {"Subject": "viewer", "Role": "view-only", "Collection": "/"})
    expect(tab.button("Scale")).to_be_disabled()
    tab.button("Scale").click(force=True)
    expect(tab.main).to_contain_text("You lack the permission service.update on the collection /.")
    site.post("/access/v1/grants", {"Subject": "viewer", "Role": "full-control", "Collection": "/"})
    expect(tab.button("Scale")).to_be_enabled()
    site.swarm("user", "update", "--disabled", "viewer")
    tab.wait_for("Sign in")
    expect(tab.page).to_have_url(re.compile("/ui/services/app_7$"))


def test_wrong_password_and_signing_out(site, new_tab):
    """Signing in leads to the page that was asked for."""
    site.add_user("dana")
    tab = new_tab()
    tab.open("/secrets")
    tab.page.get_by_label("User name").fill("dana")
    for password in ("wrong", PASSWORD):
        expect(tab.main.get_by_role("alert")).to_have_count(int(password == PASSWORD))
        tab.page.get_by_label("Password").fill(password)
        tab.button("Sign in").click()
    tab.wait_for("Secrets")
    tab.page.get_by_role("button", name="Sign out").click()
    tab.wait_for("Sign in")
    assert tab.context.cookies() == []


def test_user_without_grants_deploys_into_the_private_collection(site, new_tab):
    """The user does not see the other services."""
    site.add_user("newcomer")
    tab = new_tab()
    tab.sign_in("newcomer", PASSWORD)
    expect(tab.main).to_contain_text("No applications yet")
    tab.link("Deploy stack").click()
    tab.main.get_by_label("Stack name").fill("mine")
    tab.write_compose("services: {web: {image: 'web:1', deploy: {replicas: 0}}}")
    tab.act("Review plan")
    expect(tab.main.locator(".page-header")).to_contain_text("/Shared/Private/newcomer")
    tab.go("Services")
    expect(tab.main.locator("tbody tr")).to_have_count(1)

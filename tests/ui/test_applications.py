"""New applications from an image and from a compose file, and the variables of their stacks."""

import re

import pytest
from playwright.sync_api import expect

from tests.integration.cluster.conftest import _eventually
from tests.ui.callers import signed_in
from tests.ui.test_pages import faults_of

pytestmark = pytest.mark.integration

HOSTS = (1, 0)
COMPOSE = """\
services:
  db:
    image: web:1
    secrets: [password]
    deploy: {replicas: 0}
  web:
    image: web:1  # This comment stays.
    environment:
      VERSION: ${TITLE:-untitled}
    deploy: {replicas: 1}
secrets:
  password: {environment: DB_PASSWORD}
"""


def fill_application(tab, source, values):
    """Open the form for a new application, and fill it in."""
    tab.go("Applications")
    tab.link("New application").click()
    tab.button(source).click()
    if "Secret's name" in values:
        tab.button("Add secret").click()
    for label, value in values.items():
        tab.main.get_by_label(label, exact=True).fill(value)


def step(tab, title):
    """Return one of the cards Last deployment, Services and Address."""
    return tab.main.locator(".steps .card", has=tab.page.get_by_role("heading", name=title))


def read_in_task(site, service, path):
    """Return a file of a service's first task."""
    return site.swarm("exec", f"{service}.1", "cat", path)


def paste_over_secret(tab, name):
    """Replace a secret variable with a line of a .env file, which takes a confirmation."""
    tab.button("Set variables").click()
    tab.fill({"Variables": f"{name}=pasted"})
    tab.dialog.get_by_role("button", name="Save").click()
    expect(tab.dialog).to_contain_text(f"{name} is a secret variable")
    tab.dialog.get_by_role("button", name="Save anyway").click()
    tab.dialog.wait_for(state="detached")


def test_an_image_gets_variables_a_volume_and_an_address(site, admin):
    """Creating it again after its removal keeps the random secret, which its data may need."""
    values = {"Image": "web:1", "Data folder": "/data", "Variables": "VERSION='a $1' # first"}
    values |= {"Secret's name": "KEY", "Host name": "web.test"}
    fill_application(admin, "Image", values)
    admin.act("Enable proxy")
    admin.act("Review and create")
    admin.wait_for("web")
    expect(step(admin, "Services")).to_contain_text("Running")
    expect(step(admin, "Address")).to_contain_text(re.compile("Live.*web.test"))
    key = read_in_task(site, "web_app", "/run/secrets/KEY")
    assert re.fullmatch("[0-9a-f]{36}", key)
    admin.section("Logs")
    expect(admin.main.get_by_role("log")).to_contain_text("web a $1 is up")
    admin.section("Volumes")
    expect(admin.row("web_data")).to_have_count(1)

    fill_application(admin, "Image", values)
    admin.button("Review and create").click()
    expect(admin.main.get_by_role("alert")).to_contain_text("The stack web exists already")
    site.swarm("stack", "rm", "--detach=false", "web")
    admin.main.get_by_label("Variables").fill("VERSION=2")
    admin.button("Review and create").click()
    expect(admin.dialog).to_contain_text("The stored variable VERSION, whose value is replaced")
    admin.submit()
    expect(step(admin, "Address")).to_contain_text("Live")
    assert read_in_task(site, "web_app", "/run/secrets/KEY") == key


def test_a_member_edits_a_compose_file_and_keeps_its_variables(site, new_tab):
    """Changing the replicas changes nothing else, and a lost variable stops the deployment."""
    site.add_user("alice")
    home = "/Shared/Private/alice"
    site.swarm("proxy", "enable")
    site.swarm("domain", "assign", "alice.test", home)
    site.swarm("image", "move", "--collection", home, "web:1")
    alice = signed_in(new_tab, "alice")
    values = {"Application name": "shop", "Variables": "TITLE=Morning\nDB_PASSWORD=sesame"}
    fill_application(alice, "Compose file", values | {"Host name": "alice.test"})
    alice.write_compose(COMPOSE)
    alice.main.get_by_label("Service").select_option("web")
    alice.button("Review and create").click()
    expect(alice.dialog).to_contain_text("DB_PASSWORD (secret)")
    faults = faults_of(alice, "new-review")
    assert "sesame" not in alice.submit()
    expect(step(alice, "Address")).to_contain_text(re.compile("Live.*alice.test"))
    stored = site.get("/stacks/v1/shop/revisions/1")["ComposeFiles"]["compose.yaml"]
    label = 'labels: {swarm.route: "alice.test:80"}, '
    assert stored == COMPOSE.replace("replicas: 1", f"{label}replicas: 1")

    alice.link("Edit").click()
    expect(alice.main).to_contain_text("TITLE=Morning")
    alice.write_compose(stored.replace("replicas: 0", "replicas: 1"))
    alice.button("Review plan").click()
    expect(alice.dialog.locator(".diff > div")).to_have_text(
        ["- deploy.replicas: 0", "+ deploy.replicas: 1"]
    )
    alice.submit()
    _eventually(lambda: "1/1" in site.swarm("service", "ls", "--filter", "name=shop_db"))
    assert read_in_task(site, "shop_db", "/run/secrets/password") == "sesame"

    alice.section("Variables")
    expect(alice.row("DB_PASSWORD")).to_contain_text("Secret")
    assert alice.act("Remove TITLE") == "swarm stack env rm shop TITLE"
    alice.link("Edit").click()
    alice.button("Review plan").click()
    expect(alice.dialog).to_contain_text("TITLE is not set, but the last deployment had it")
    expect(alice.dialog.get_by_role("button", name="Deploy anyway")).to_be_visible()
    faults += faults_of(alice, "editor-lacking")
    alice.dialog.get_by_role("button", name="Cancel").click()
    alice.main.get_by_label("Variables").fill("TITLE=Evening")
    alice.button("Review plan").click()
    expect(alice.dialog).to_contain_text('+ environment.VERSION: "Evening"')
    alice.submit()
    alice.section("Variables")
    alice.act("Edit TITLE", {"Value": "Night"})
    alice.act("Set variables", {"Variables": "COPY=$TITLE"})
    alice.act("Add secret", {"Name": "TOKEN"})
    paste_over_secret(alice, "TOKEN")
    listed = site.get("/stacks/v1/shop/variables")["Variables"]
    assert {row["Name"]: row["Secret"] or row["Value"] for row in listed} == {
        "COPY": "Night",
        "DB_PASSWORD": True,
        "TITLE": "Night",
        "TOKEN": True,
    }
    assert faults == []


def test_a_pasted_application_keeps_the_meaning_of_compose(site, admin):
    """Its data folder is a volume, also after an edit."""
    text = "services: {web: {image: 'web:1', volumes: ['./data:/data'], environment: {A: one}}}"
    fill_application(admin, "Compose file", {"Application name": "pasted"})
    admin.write_compose(text)
    admin.button("Review and create").click()
    expect(admin.dialog).to_contain_text("./data: new volume")
    assert admin.submit() == "swarm up -c compose.yaml pasted"
    admin.link("Edit").click()
    admin.write_compose(text.replace("one", "two"))
    admin.button("Review plan").click()
    expect(admin.dialog).to_contain_text("./data: volume pasted_")
    admin.submit()
    assert site.get("/stacks/v1/pasted/project")["Meaning"] == "compose"

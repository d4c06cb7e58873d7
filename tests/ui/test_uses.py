"""Lists, pages and dialogs show the same users of an object, and offer only what the API allows."""

import re

import pytest
from playwright.sync_api import expect

from tests.ui.callers import signed_in
from tests.ui.test_pages import faults_of

pytestmark = pytest.mark.integration

OURS, THEIRS = "/Shared/ours", "/Shared/theirs"


def create_objects(site):
    """Let a service and two containers on the worker share a network, a volume and an image."""
    site.add_user("mia")
    for path in (OURS, THEIRS):
        site.swarm("collection", "create", path)
    site.post("/access/v1/grants", {"Subject": "mia", "Role": "full-control", "Collection": OURS})
    ours = ("--collection", OURS)
    site.swarm("image", "move", *ours, "web:1")
    site.swarm("image", "publish", "web:1")
    site.swarm("network", "create", "--attachable", *ours, "back")
    site.swarm("volume", "create", "--node", "w1", *ours, "rows")
    site.swarm("secret", "create", *ours, "key", "-", data="one")
    options = ("--network", "back")
    pinned = (
        "--mount",
        "src=rows,dst=/data",
        "--secret",
        "key",
        "--init",
        "--constraint",
        "node.hostname==w1",
    )
    site.swarm("service", "create", "--name", "api", *ours, *pinned, *options, "web:1")
    for name, path in (("box", OURS), ("private", THEIRS)):
        place = ("--node", "w1", "--name", name, "--collection", path)
        site.swarm("container", "run", "-d", *place, *options, "-v", "rows:/data", "web:1")


def test_services_and_containers_on_a_worker_are_users(site, admin, new_tab):
    """A member learns only how many users belong to others."""
    create_objects(site)
    member, faults = signed_in(new_tab, "mia"), []
    for tab, other in ((admin, "private"), (member, "1 more that you cannot see")):
        for entry, name in (("Networks", "back"), ("Volumes", "rows"), ("Builds", "web:1")):
            tab.go(entry)
            users = re.compile(rf"(?=.*api)(?=.*box)(?=.*{other})")
            expect(tab.row(name)).to_contain_text(users)
            expect(tab.button(f"Remove {name}")).to_be_enabled(enabled=entry == "Builds")
            faults += faults_of(tab, f"uses-{entry}")
            tab.link(name).click()
            tab.wait_for(name)
            expect(tab.main).to_contain_text(users)
            faults += faults_of(tab, f"uses-{entry}-page")
        tab.go("Builds")
        tab.button("Remove web:1").click()
        expect(tab.dialog).to_contain_text(users)
        expect(tab.dialog).to_contain_text("Container box on w1")
        tab.page.keyboard.press("Escape")
        tab.go("Secrets")
        expect(tab.row("key")).to_contain_text("api")
        expect(tab.button("Remove key")).to_have_attribute("title", re.compile(r"service: api$"))
        tab.go("Nodes")
        tab.link("w1").click()
        expect(tab.main).to_contain_text("Service api (tasks, volume rows)")
        expect(tab.main).to_contain_text(users)
        for verb in ("Drain", "Promote", "Remove"):
            expect(tab.button(verb)).to_be_enabled(enabled=tab is admin)
        faults += faults_of(tab, "uses-node")
    assert faults == []

    member.go("Volumes")
    refusal = "Remove rows: volume is in use - [container box, service api, 1 that you cannot see]"
    expect(member.button("Remove rows")).to_have_attribute("title", refusal)
    member.link("rows").click()
    member.main.locator("dd").get_by_text("box", exact=True).click()
    member.wait_for("box")
    site.swarm("container", "rm", "-f", "--node", "w1", "private")
    site.swarm("container", "stop", "--node", "w1", "box")
    site.swarm("service", "rm", "api")
    member.go("Networks")
    member.button("Remove back").click()
    expect(member.dialog).to_contain_text("Container box on w1")
    member.submit()

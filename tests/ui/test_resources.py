"""The pages of nodes, networks, secrets, configs, volumes and containers."""

import base64

import pytest
from playwright.sync_api import expect

from tests.integration.backups.conftest import wait_for

pytestmark = pytest.mark.integration


def test_networks(site, admin):
    """A rejected form stays open with the reason."""
    admin.go("Networks")
    admin.button("Create network").click()
    admin.fill({"Name": "back", "Subnet": "nonsense", "Encrypt its traffic": True})
    admin.dialog.get_by_role("button", name="Create").click()
    expect(admin.dialog.get_by_role("alert")).to_contain_text("nonsense")
    admin.fill({"Subnet": "10.9.0.0/24"})
    assert admin.submit() == "swarm network create --subnet 10.9.0.0/24 --opt encrypted back"
    expect(admin.row("10.9.0.0/24")).to_contain_text("encrypted")
    admin.link("back").click()
    admin.act("Remove")
    admin.wait_for("Networks")
    site.swarm("network", "create", "elsewhere")
    expect(admin.row("elsewhere")).to_be_visible()
    expect(admin.row("10.9.0.0/24")).to_have_count(0)


@pytest.mark.parametrize("kind", ["secret", "config"])
def test_secrets_and_configs(site, admin, kind):
    """The content is in no command line."""
    admin.go(f"{kind.title()}s")
    command = admin.act(f"Create {kind}", {"Name": "key", "Content": "één\n", "Labels": "a=b c"})
    assert command == f"swarm {kind} create --label 'a=b c' key FILE"
    admin.link("key").click()
    admin.act("Update", {"Content": "twee €"})
    stored = site.get(f"/{kind}s/key")
    assert (stored["ContentVersion"], stored["Spec"]["Labels"]) == (2, {"a": "b c"})
    if kind == "config":
        assert base64.b64decode(stored["Spec"]["Data"]).decode() == "twee €"
        expect(admin.main.locator("pre")).to_have_text("twee €")
    admin.act("Remove")
    expect(admin.main).to_contain_text(f"No {kind}s yet")


def test_volume_and_container_on_a_worker(site, admin):
    """The manager passes the requests on."""
    worker = site.get("/nodes/w1")["ID"]
    admin.go("Volumes")
    command = admin.act("Create volume", {"Name": "data", "Node": worker})
    assert command == "swarm volume create --node w1 data"
    assert site.get("/volumes/data", "w1")["Name"] == "data"

    admin.go("Containers")
    form = {"Name": "box", "Image": "web:1", "Node": worker, "Volumes": "data:/data"}
    admin.act("Run container", form | {"Ports": "8081:80", "Environment": "VERSION=9"})
    expect(admin.row("box")).to_contain_text("w1")
    admin.link("box").click()
    expect(admin.main).to_contain_text("8081 → 80/tcp")
    admin.section("Logs")
    expect(admin.main.get_by_role("log")).to_contain_text("web 9 is up")
    admin.section("Terminal")
    expect(admin.main.locator(".xterm-rows")).to_contain_text("#")
    admin.page.keyboard.type("echo $((6 * 7))$VERSION\n")
    expect(admin.main.locator(".xterm-rows")).to_contain_text("429")
    for verb in ("Stop", "Start", "Restart"):
        assert admin.act(verb) == f"swarm container {verb.lower()} --node w1 box"
        assert site.get("/containers/box/json", "w1")["State"]["Running"] is (verb != "Stop")
    assert admin.act("Remove") == "swarm container rm --node w1 box --force"
    expect(admin.main).to_contain_text("No standalone containers")

    admin.go("Volumes")
    admin.main.get_by_label("Node").select_option(worker)
    admin.button("Remove data").click()
    expect(admin.dialog).to_contain_text("Volume data on w1")
    admin.submit()
    assert not site.get("/volumes", "w1")["Volumes"]


def test_volumes_show_their_services_also_on_a_silent_node(site, admin):
    """The list and the volume's page have what the cluster last knew."""
    for name in ("wiki", "blog"):
        options = ("--constraint", "node.hostname==w1", "--mount", f"src={name}-files,dst=/data")
        site.swarm("service", "create", "--init", "--name", name, *options, "web:1")
    site.swarm("service", "rm", "blog")
    site.cluster.lab.kill_daemon("w1")
    admin.go("Volumes")
    expect(admin.main).to_contain_text("there is no response from w1")
    expect(admin.row("wiki-files").get_by_text("wiki", exact=True)).to_be_visible()
    expect(admin.row("blog-files")).to_contain_text("Left behind by blog")
    admin.link("blog-files").click()
    expect(admin.main.locator("dl").last).to_contain_text("Left behind by blog")
    site.swarm("service", "rm", "wiki")
    site.cluster.lab.start("w1")
    wait_for(lambda: site.get("/nodes/w1")["Status"]["State"] == "ready", "w1 is back")


def test_node_is_labelled_drained_promoted_and_removed(site, admin):
    """This is the last test, since it takes the worker away."""
    pinned = ("--name", "pinned", "--constraint", "node.role==worker", "web:1")
    site.swarm("service", "create", "--detach", "--no-resolve-image", *pinned)
    admin.go("Nodes")
    admin.button("Add node").click()
    token, address = site.get("/swarm")["JoinTokens"]["Worker"], site.cluster.host("m1").address
    expect(admin.dialog).to_contain_text(f"swarm join --token {token} {address}:2377")
    admin.page.keyboard.press("Escape")

    admin.link("w1").click()
    admin.act("Edit labels", {"Labels": "a=1\nb=2"})
    expect(admin.main).to_contain_text("b=2")
    command = admin.act("Edit labels", {"Labels": "b=3"})
    assert command == "swarm node update --label-add b=3 --label-rm a w1"
    assert site.get("/nodes/w1")["Spec"]["Labels"] == {"b": "3"}

    admin.section("Tasks")
    expect(admin.row("pinned.1")).to_contain_text("Running")
    admin.button("Drain").click()
    expect(admin.dialog).to_contain_text("Task pinned.1")
    expect(admin.dialog).to_contain_text("Some tasks cannot move")
    assert admin.submit() == "swarm node drain w1"
    header = admin.main.locator(".page-header")
    expect(header).to_contain_text("Drained")
    for button, state in (("Activate", "Ready"), ("Pause", "Paused"), ("Promote", "Manager")):
        admin.act(button)
        expect(header).to_contain_text(state)
    admin.go("Health")
    expect(admin.main.locator(".tile").first).to_contain_text("2 / 2")
    admin.link("w1").click()
    admin.act("Demote")
    admin.go("Health")
    expect(admin.main.locator(".tile").first).to_contain_text("1 / 1")
    admin.link("w1").click()
    assert admin.act("Remove") == "swarm node rm w1 --force"
    expect(admin.main.locator("tbody tr")).to_have_count(1)

"""What a dialog says before and after a change is what the change does."""

import base64
import shlex

import pytest
from playwright.sync_api import expect

from tests.integration.cluster.conftest import _eventually
from tests.ui.callers import signed_in
from tests.ui.test_pages import faults_of

pytestmark = pytest.mark.integration

FILE = """\
services:
  web:
    image: web:1
    deploy:
      labels: {swarm.route: "one.test:80,allow=192.0.2.0/24"}
"""
EXTRA = "  extra:\n    image: web:1\n"


def deploy(site, folder, name, text):
    """Deploy a stack from a terminal."""
    (folder / "compose.yaml").write_text(text)
    options = ("-d", "--resolve-image", "never", "-c", str(folder / "compose.yaml"))
    site.swarm("stack", "deploy", *options, name)


def add_member(site, new_tab, name):
    """Return the tab of a new user with Full Control on /Shared."""
    site.add_user(name)
    site.post(
        "/access/v1/grants", {"Subject": name, "Role": "full-control", "Collection": "/Shared"}
    )
    return signed_in(new_tab, name)


def test_a_new_route_replaces_none_and_the_shown_command_accepts_the_harm(site, admin, tmp_path):
    """The compose lines keep the other routes, and a protection goes only after a question."""
    site.swarm("proxy", "enable", "--issuer", "cluster")
    deploy(site, tmp_path, "site", FILE)

    def routes():
        return site.get("/services/site_web")["Spec"]["Labels"]["swarm.route"]

    before = routes()
    admin.open("/services/site_web/settings")
    admin.button("Add route").click()
    admin.fill({"Host name": "ONE.test", "Container port": "81"})
    assert "The route one.test of site_web already exists" in admin.refusal()
    assert routes() == before
    admin.fill({"Host name": "two.test"})
    expect(admin.dialog.locator("pre")).to_contain_text(f'swarm.route: "{before} two.test:81"')
    admin.page.keyboard.press("Escape")

    admin.button("Edit one.test").click()
    admin.fill({"Options": "hsts"})
    assert "no longer checks the client's address" in admin.refusal()
    command = admin.accept()
    assert routes() == "one.test:80,hsts"
    deploy(site, tmp_path, "site", FILE)
    assert routes() == before
    site.swarm(*shlex.split(command)[1:], "--detach")
    assert routes() == "one.test:80,hsts"
    site.swarm("stack", "rm", "site")


def test_a_resumed_draft_is_marked_and_its_plan_names_what_it_undoes(site, admin, tmp_path):
    """The plan also says what becomes of a service that was deleted from the file."""
    plain = "services:\n  web:\n    image: web:1\n"
    deploy(site, tmp_path, "notes", plain + EXTRA)
    admin.open("/stacks/notes/edit")
    admin.write_compose(plain)
    admin.link("notes").click()
    deploy(site, tmp_path, "notes", f"{plain}    environment: {{A: b}}\n{EXTRA}")
    admin.link("Edit").click()
    expect(admin.main).to_contain_text("It is based on revision 1, and may undo revision 2.")
    admin.button("Review plan").click()
    expect(admin.dialog).to_contain_text("has deployed revision 2")
    expect(admin.dialog).to_contain_text("Service notes_extra is not in the file")
    assert faults_of(admin, "draft-plan") == []
    admin.page.keyboard.press("Escape")
    admin.button("Discard").click()
    site.swarm("stack", "rm", "notes")


def test_a_secret_names_its_users_and_warns_of_a_paused_update(site, admin, new_tab):
    """A route's logins count as a use. A member does not learn the names of others' services."""
    login = f"ann:$5$salt${'a' * 43}"
    site.swarm("secret", "create", "--collection", "/Shared", "logins", "-", data=login)
    site.swarm("secret", "create", "--collection", "/Shared", "token", "-", data="one")
    options = ("--secret", "token", "--route", "api.test:80,auth=logins", "--init")
    site.swarm("service", "create", "--name", "api", *options, "web:1")
    site.swarm("service", "update", "-d", "--update-monitor", "10m", "--env-add", "A=b", "api")
    site.swarm("service", "update", "-d", "--pause", "api")
    admin.go("Secrets")
    expect(admin.row("logins")).to_contain_text("api")
    expect(admin.button("Remove logins")).to_be_disabled()
    admin.link("token").click()
    expect(admin.link("api")).to_be_visible()
    admin.act("Update", {"Content": "two"})
    assert "service api is paused, so its tasks keep the old secret" in admin.warnings

    member = add_member(site, new_tab, "mia")
    member.open("/secrets/token")
    expect(member.main).to_contain_text("1 that you cannot see")
    assert member.act("Roll back") == "swarm secret rollback token"
    assert "service (in another collection) is paused" in member.warnings
    site.swarm("service", "rm", "api")


def test_a_config_keeps_its_line_ends_and_may_be_binary(site, admin, tmp_path):
    """A rollback returns to the former bytes."""

    def content():
        return base64.b64decode(site.get("/configs/ini")["Spec"]["Data"])

    site.post("/configs/create", {"Name": "ini", "Data": base64.b64encode(b"a\r\n").decode()})
    admin.open("/configs/ini")
    admin.act("Update", {"Content": "a\nb\n"})
    assert content() == b"a\r\nb\r\n"
    (tmp_path / "blob").write_bytes(b"\xff\x00\r")
    admin.button("Update").click()
    admin.dialog.get_by_label("File").set_input_files(tmp_path / "blob")
    admin.submit()
    assert content() == b"\xff\x00\r"
    admin.act("Roll back")
    assert content() == b"a\r\nb\r\n"


def test_a_button_that_would_start_nothing_is_disabled(site, admin):
    """Restart needs tasks, and Start needs replicas."""
    site.swarm("service", "create", "-d", "--name", "idle", "--replicas", "0", "web:1")
    site.swarm("service", "stop", "idle")
    admin.open("/services/idle")
    expect(admin.button("Start")).to_have_attribute(
        "title", "The service has 0 replicas. Scale it first."
    )
    site.swarm("service", "scale", "-d", "idle=1")
    site.swarm("service", "stop", "-d", "idle")
    expect(admin.button("Restart")).to_have_attribute(
        "title", "The service is stopped. Start it instead."
    )
    expect(admin.button("Start")).to_be_enabled()
    site.swarm("service", "rm", "idle")


def test_creating_a_volume_never_changes_one(site, admin):
    """Its labels decide about its backups."""
    site.swarm("volume", "create", "live")
    admin.go("Volumes")
    admin.button("Create volume").click()
    node = site.get("/nodes/m1")["ID"]
    admin.fill({"Name": "live", "Node": node, "Labels": "swarm.backup=false"})
    assert admin.refusal() == "Volume live already exists on m1."
    assert not site.get("/volumes/live")["Labels"]


def test_a_containers_command_replaces_the_entrypoint(site, admin):
    """So does the command that is shown."""
    admin.go("Containers")
    form = {"Name": "once", "Image": "web:1", "Node": site.get("/nodes/m1")["ID"]}
    command = admin.act("Run container", form | {"Command": "echo $((6 * 7))"})
    site.swarm(*shlex.split(command.replace("once", "twice"))[1:])
    for name in ("once", "twice"):
        found = site.get(f"/containers/{name}/json")
        assert found["Config"]["Entrypoint"] == ["sh"]
        assert found["Config"]["Cmd"] == ["-c", "echo $((6 * 7))"]


def test_a_member_drains_a_worker_and_reads_what_its_removal_costs(site, new_tab):
    """The dialog has the API's warnings before the button, and the node is still there."""
    options = ("--constraint", "node.hostname==w1", "--mount", "src=rows,dst=/data", "--init")
    site.swarm("service", "create", "--name", "db", "--collection", "/Shared", *options, "web:1")
    _eventually(lambda: site.get("/nodes/v1/w1/removal")["Warnings"])
    member = add_member(site, new_tab, "max")
    member.go("Nodes")
    member.link("w1").click()
    member.button("Drain").click()
    expect(member.dialog).to_contain_text("service db stop, and wait for the node with their local")
    assert site.get("/nodes/w1")["Spec"]["Availability"] == "active"
    member.submit()
    member.button("Remove").click()
    expect(member.dialog).to_contain_text("Tasks of service db")
    expect(member.dialog).to_contain_text("Service db (volume rows)")
    assert faults_of(member, "node-removal") == []
    assert site.get("/nodes/w1")["Spec"]["Availability"] == "drain"

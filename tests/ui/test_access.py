"""The pages for users, teams, roles, collections, grants, the audit log and the profile."""

import base64
import hmac
import json
import re
import shlex
import time
import zipfile

import pytest
from playwright.sync_api import expect

from tests.ui.callers import signed_in, token_client
from tests.ui.site import PASSWORD
from tests.ui.test_pages import faults_of

pytestmark = pytest.mark.integration

HOSTS = (1, 0)
HOSTILE = "<img src=x onerror=alert(1)> '$(id)' </td>"


@pytest.fixture(scope="module")
def shop(site):
    """The team acme/web: alice has Restricted Control on /Shared/shop, and lena Full Control."""
    site.post("/access/v1/orgs", {"Name": "acme", "Description": HOSTILE})
    for name in ("alice", "lena"):
        site.add_user(name)
    site.post("/access/v1/teams", {"Name": "acme/web", "AddMembers": ["alice", "lena"]})
    quota = {"Tasks": 20, "Ports": 4, "MemoryBytes": 16 << 30}
    body = {"Path": "/Shared/shop", "Description": "The online shop", "Quota": quota}
    site.post("/access/v1/collections", body)
    for subject, role in (("acme/web", "restricted-control"), ("lena", "full-control")):
        body = {"Subject": subject, "Role": role, "Collection": "/Shared/shop"}
        site.post("/access/v1/grants", body)


def names_in(site, kind):
    """Return the names in a list of /access/v1."""
    return {row["Name"] for row in site.get(f"/access/v1/{kind}")}


def totp_code(secret, step):
    """Compute a code as an authenticator app does (RFC 6238)."""
    digest = hmac.digest(base64.b32decode(secret), step.to_bytes(8), "sha1")
    number = int.from_bytes(digest[digest[-1] & 15 :][:4]) & 0x7FFFFFFF
    return f"{number % 10**6:06}"


def test_a_user_is_created_changed_and_removed(site, admin):
    """A hostile description stays text in the list and in the command."""
    admin.go("Users")
    values = {"Name": "dana", "Password": PASSWORD, "Description": HOSTILE}
    command = admin.act("Create user", values)
    assert shlex.split(command)[3:] == ["--description", HOSTILE, "--password-stdin", "dana"]
    expect(admin.row("dana")).to_contain_text(HOSTILE)

    admin.link("dana").click()
    assert admin.act("Edit", {"Administrator": True}) == "swarm user update --admin dana"
    admin.act("Set password", {"Password": "another long password"})
    admin.act("Disable")
    expect(admin.button("Enable")).to_be_visible()
    dana = site.get("/access/v1/users/dana")
    assert (dana["IsAdmin"], dana["IsDisabled"], dana["Description"]) == (True, True, HOSTILE)
    admin.act("Enable")
    admin.act("Create grant", {"Role": "view-only", "Collection": "/Shared"})
    admin.button("Remove").click()
    expect(admin.dialog).to_contain_text("The role view-only of dana on /Shared")
    admin.submit()
    admin.wait_for("Users")
    assert "dana" not in names_in(site, "users")


def test_a_team_gets_members_and_loses_them(site, admin):
    """Leaving an organization also ends the memberships in its teams, and the dialog says so."""
    site.add_user("bob")
    admin.go("Teams")
    admin.act("Create organization", {"Name": "ops"})
    admin.button("Create team").click()
    admin.fill({"Name": "ops/db", "Members": "nobody"})
    admin.dialog.locator("button[type=submit]").click()
    expect(admin.dialog.get_by_role("alert")).to_contain_text("nobody")
    admin.fill({"Members": ""})
    admin.submit()

    admin.link("ops/db").click()
    assert admin.act("Add member", {"User": "bob"}) == "swarm team add ops/db bob"
    admin.act("Edit", {"Groups of identity providers": "sso:dba"})
    admin.act("Create grant", {"Role": "scheduler", "Collection": "/System"})
    team = site.get("/access/v1/teams/ops%2Fdb")
    assert (team["Members"], team["ExternalGroups"]) == (["bob"], ["sso:dba"])
    admin.button("Remove scheduler of ops/db on /System").click()
    expect(admin.dialog).to_contain_text("bob, as a member of ops/db")
    admin.submit()

    admin.link("ops").click()
    admin.wait_for("ops")
    admin.button("Remove bob").click()
    expect(admin.dialog).to_contain_text("The membership of bob in ops/db")
    admin.submit()
    assert site.get("/access/v1/users/bob")["Groups"] == []
    admin.go("Teams")
    admin.act("Remove ops/db")
    admin.act("Remove ops")
    assert "ops" not in names_in(site, "orgs")


def test_a_role_is_built_from_another(site, admin):
    """An edit sends only the actions that were added and removed."""
    admin.go("Roles")
    values = {"Name": "on-call", "Actions": "scheduler", "task.*": True, "node.schedule": False}
    admin.act("Create role", values)
    admin.link("on-call").click()
    command = admin.act("Edit", {"service.logs": True, "node.inspect": False})
    assert command == "swarm role update --action-add service.logs --action-rm node.inspect on-call"
    wanted = ["node.list", "service.logs", "task.inspect", "task.list", "task.logs"]
    assert site.get("/access/v1/roles/on-call")["Actions"] == wanted
    admin.act("Remove")
    assert "on-call" not in names_in(site, "roles")


def test_quotas_are_set_and_lifted(site, admin):
    """An empty field lifts a limit, while 0 is one."""
    admin.go("Collections")
    values = {"Path": "/Shared/lab", "Quota: CPUs": "1.5", "Quota: Memory": "1.5G"}
    admin.act("Create collection", values)
    admin.link("/Shared/lab").click()
    command = admin.act("Edit", {"Quota: CPUs": "", "Quota: Tasks": "0"})
    assert command == "swarm collection update --quota-cpu none --quota-tasks 0 /Shared/lab"
    found = site.get("/access/v1/collections/%2FShared%2Flab")
    assert found["Quota"] == {"MemoryBytes": 1536 << 20, "Tasks": 0}
    site.swarm("collection", "update", "--quota-ports", "7", "/Shared/lab")
    expect(admin.main).to_contain_text("0 of 7")
    admin.act("Remove")
    admin.wait_for("Collections")
    expect(admin.row("/Shared/lab")).to_have_count(0)

    admin.go("Grants")
    admin.act("Edit", {"The managers, even if there are workers": True})
    assert site.get("/access/v1/settings")["ScheduleOnManagers"]


@pytest.mark.usefixtures("shop")
def test_users_are_told_what_they_may_not_do(site, new_tab):
    """Restricted Control changes no rights; Full Control gives grants in its collection."""
    alice = signed_in(new_tab, "alice")
    expect(alice.page.get_by_role("link", name=re.compile("^(Users|Audit log)$"))).to_have_count(0)
    for page, button, reason in (
        ("Teams", "Create team", "Only administrators may do this."),
        ("Roles", "Create role", "Only administrators may do this."),
        ("Collections", "Create collection", "You lack the permission collection.create."),
        ("Grants", "Create grant", "You lack the permission grant.create."),
    ):
        alice.go(page)
        expect(alice.button(button)).to_have_attribute("title", reason)
        expect(alice.button(button)).to_be_disabled()
        expect(alice.main.locator("td").first).to_be_visible()
    alice.button("Check access").click()
    alice.fill({"Action": "container.exec", "Object": "/Shared/shop"})
    alice.dialog.locator("button[type=submit]").click()
    expect(alice.dialog).to_contain_text("Denied: alice lacks container.exec on /Shared/shop")
    alice.open("/collections/%2FShared%2Fshop")
    alice.act("Make default")
    assert site.get("/access/v1/users/alice")["DefaultCollection"] == "/Shared/shop"
    alice.open("/audit")
    expect(alice.main.get_by_role("alert")).to_contain_text("audit.read")

    site.add_user("guest")
    lena = signed_in(new_tab, "lena")
    lena.open("/collections/%2FShared%2Fshop")
    expect(lena.button("Edit")).to_be_disabled()  # A team cannot lift its own quota.
    lena.act("Create grant", {"Subject": "guest", "Role": "view-only"})
    lena.act("Remove view-only of guest on /Shared/shop")
    expect(lena.row("guest")).to_have_count(0)


def test_a_user_manages_their_password_and_second_factor(site, admin, new_tab):
    """A wrong password keeps the session, and an administrator can reset a lost key."""
    site.add_user("erin")
    erin = signed_in(new_tab, "erin")
    erin.open("/profile")
    new = "a much better password"
    erin.button("Change password").click()
    erin.fill({"Current password": "wrong", "New password": new, "Repeat the new password": new})
    erin.dialog.locator("button[type=submit]").click()
    expect(erin.dialog.get_by_role("alert")).to_have_text("the current password is wrong")
    erin.fill({"Current password": PASSWORD})
    erin.submit()

    def enable():
        erin.button("Set up TOTP").click()
        erin.fill({"Current password": new})
        erin.dialog.locator("button[type=submit]").click()
        secret = erin.dialog.locator("pre").inner_text()
        assert faults_of(erin, "dialog-totp") == []
        step = int(time.time() // 30)
        erin.fill({"Code from the app": totp_code(secret, step)})
        erin.submit()
        return totp_code(secret, max(step + 1, int(time.time() // 30)))

    code = enable()
    assert site.get("/access/v1/users/erin")["HasTOTP"]
    erin.act("Turn off TOTP", {"Current password": new, "Code from the app": code})
    enable()
    admin.open("/users/erin")
    admin.act("Reset TOTP")
    expect(erin.button("Set up TOTP")).to_be_visible()


@pytest.mark.usefixtures("shop")
def test_tokens_and_bundles_work_until_they_are_revoked(site, admin, new_tab):
    """An administrator creates tokens for service accounts, but not for other users."""

    def create_token(tab, values):
        tab.button("Create token").click()
        tab.fill(values)
        tab.dialog.locator("button[type=submit]").click()
        token = tab.dialog.locator("pre").inner_text()
        tab.dialog.get_by_role("button", name="Done").click()
        return token_client(site, token)

    alice = signed_in(new_tab, "alice")
    alice.open("/profile")
    client = create_token(alice, {"Name": "ci", "Role": "view-only", "Collection": "/Shared/shop"})
    assert client("GET", "/access/v1/self").json()["Name"] == "alice"
    expect(alice.row("on /Shared/shop")).to_contain_text("in 30 days")
    alice.act("Revoke ci")
    assert client("GET", "/access/v1/self").status == 401

    alice.button("Download bundle").click()
    alice.fill({"Name": "laptop"})
    with alice.page.expect_download() as download:
        alice.dialog.locator("button[type=submit]").click()
    with zipfile.ZipFile(download.value.path()) as bundle:
        assert {"ca.pem", "cert.pem", "key.pem", "env.sh"} <= set(bundle.namelist())
    admin.open("/users/alice/credentials")
    expect(admin.button("Create token")).to_be_disabled()
    admin.act("Revoke laptop")
    assert site.get("/clients/v1") == []

    admin.go("Users")
    admin.act("Create service account", {"Name": "deployer"})
    admin.link("deployer").click()
    admin.section("Credentials")
    client = create_token(admin, {"Name": "deploy"})
    assert client("GET", "/access/v1/self").json()["Name"] == "deployer"
    admin.act("Remove")
    assert client("GET", "/access/v1/self").status == 401


def test_the_audit_log_is_followed_and_filtered(site, admin):
    """A new record appears by itself, with its hostile name as text."""
    admin.open("/audit?result=failed")
    expect(admin.button("Download")).to_be_visible()
    site.cluster.refused("m1", "POST", "/access/v1/orgs", {"Name": HOSTILE})
    admin.row(HOSTILE).get_by_role("button", name="org.create").click()
    expect(admin.dialog).to_contain_text(f"org {HOSTILE}")
    admin.page.keyboard.press("Escape")
    with admin.page.expect_download() as download:
        admin.button("Download").click()
    records = list(map(json.loads, download.value.path().read_text().splitlines()))
    assert {record["Result"] for record in records} == {"failed"}
    assert records[-1]["Object"] == HOSTILE


@pytest.mark.usefixtures("shop")
def test_pages_are_accessible_and_fit_the_screen(admin, new_tab):
    """In both themes and at both widths."""
    alice, faults = signed_in(new_tab, "alice"), []
    for tab, name, path, content in (
        (admin, "users", "/users", "td"),
        (admin, "user", "/users/lena", "td"),
        (admin, "teams", "/teams", "td"),
        (admin, "team", "/teams/acme%2Fweb", "text=restricted-control"),
        (admin, "roles", "/roles", "td"),
        (admin, "role", "/roles/full-control", "td"),
        (admin, "collections", "/collections", "td"),
        (admin, "collection", "/collections/%2FShared%2Fshop", "td"),
        (admin, "grants", "/grants", "td"),
        (admin, "audit", "/audit", "td"),
        (alice, "profile", "/profile", "td"),
        (alice, "permissions", "/profile/permissions", "dd"),
    ):
        tab.open(path)
        expect(tab.main.locator(content).first).to_be_attached()
        faults += faults_of(tab, name)
    admin.go("Roles")
    admin.button("Create role").click()
    admin.fill({"Actions": "view-only"})
    assert faults + faults_of(admin, "dialog-role") == []


def test_the_last_administrator_keeps_that_right(site, admin):
    """The dialog stays open with the reason."""
    users = (row for row in site.get("/access/v1/users") if row["IsAdmin"])
    *others, own = (row["Name"] for row in sorted(users, key=lambda row: row["CreatedAt"]))
    for name in others:
        site.swarm("user", "rm", name)
    admin.go("Users")
    admin.link(own).click()
    admin.button("Edit").click()
    admin.fill({"Administrator": False})
    admin.dialog.locator("button[type=submit]").click()
    expect(admin.dialog).to_contain_text(f"{own} is the last administrator")

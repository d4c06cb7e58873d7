"""Work that needs no terminal: replicas of a stack, reboots, DNS names, logins and secrets."""

import re
import shlex

import pytest
from playwright.sync_api import expect

from tests.integration.cluster.conftest import _eventually
from tests.ui.test_changes import add_member, deploy
from tests.ui.test_pages import faults_of

pytestmark = pytest.mark.integration

SHOP = """\
services:
  web: {image: "web:1", init: true, deploy: {replicas: 2}}
  db: {image: "web:1", init: true, volumes: ["data:/data"]}
volumes:
  data:
"""


def test_a_stack_is_stopped_started_and_replicated(site, admin, tmp_path):
    """The plan comes first, and the data stays."""

    def replicas():
        return sorted(
            row["Spec"]["Mode"]["Replicated"]["Replicas"] for row in site.get("/services")
        )

    def run_in_task(command):
        return site.swarm("exec", "shop_db.1", "sh", "-c", command, check=False)

    deploy(site, tmp_path, "shop", SHOP)
    _eventually(lambda: run_in_task("echo kept | tee /data/note"))
    admin.open("/stacks/shop")
    assert admin.act("Stop") == "swarm service stop shop_db shop_web"
    assert replicas() == [0, 0]
    expect(admin.button("Restart")).to_have_count(0)
    assert admin.act("Start") == "swarm service start shop_db shop_web"
    assert replicas() == [1, 2]
    _eventually(lambda: run_in_task("cat /data/note"))
    admin.button("Replicate volumes").click()
    expect(admin.dialog).to_contain_text("This stops shop_db while the data is copied.")
    admin.fill({"Accepted loss": "1m", "Sizes": "shop_data=256M"})
    admin.dialog.get_by_role("button", name="Review again").click()
    expect(admin.dialog).to_contain_text(re.compile("Convert shop_data.*size=256"))
    faults = faults_of(admin, "replicate")
    assert site.get("/replication/v1/volumes") == []
    assert admin.submit() == "swarm stack replicate --max-loss 1m --size shop_data=256M shop"
    (volume,) = site.get("/replication/v1/volumes")
    assert (volume["Name"], volume["SizeBytes"]) == ("shop_data", 256 << 20)
    _eventually(lambda: run_in_task("cat /data/note") == "kept\n")
    faults += faults_of(admin, "stack-replicated")
    site.swarm("stack", "rm", "shop")
    assert faults == []


def test_a_member_gives_a_route_a_login_and_a_service_a_secret(site, new_tab):
    """The proxy accepts the hash that the browser has made."""
    site.swarm("proxy", "enable", "--issuer", "cluster")
    site.swarm("image", "move", "--collection", "/Shared", "web:1")
    site.swarm("domain", "assign", "wiki.test", "/Shared")
    options = ("--collection", "/Shared", "--route", "wiki.test:80,hsts", "--init")
    site.swarm("service", "create", "--name", "wiki", *options, "web:1")
    (ca := site.cluster.lab.data / "proxy-ca.pem").write_text(site.swarm("proxy", "ca"))

    def admits(login):
        return "hello" in site.fetch(f"https://{login}wiki.test/index.html", ca)

    def secrets():
        return site.get("/services/wiki")["Spec"]["TaskTemplate"]["ContainerSpec"].get("Secrets")

    member = add_member(site, new_tab, "lea")
    member.open("/services/wiki/settings")
    assert "open" not in member.act("Require a login for wiki.test", {"Logins": "ann:open"})
    _eventually(lambda: admits("ann:open@") and not admits(""))
    member.act("Replace the logins of wiki.test", {"Logins": "bob:sesame"})
    _eventually(lambda: admits("bob:sesame@") and not admits("ann:open@"))

    command = member.act("Add a secret", {"Path in the container": "a,b"})
    attached = secrets()
    assert [row["File"]["Name"] for row in attached] == ["a,b"]
    faults = faults_of(member, "service-files")
    member.act("Remove secret wiki.test-logins")
    assert not secrets()
    site.swarm(*shlex.split(command)[1:], "--detach")
    assert secrets() == attached

    member.page.keyboard.press("Control+k")
    member.dialog.get_by_label("Name").fill("logins")
    member.dialog.get_by_role("link", name="wiki.test-logins").click()
    member.wait_for("wiki.test-logins")
    assert faults == []


def test_dns_settings_are_tried_and_their_names_are_listed(site, admin):
    """No name server listens on the manager, so the real trial fails, and nothing is stored."""
    site.swarm("proxy", "enable", "--issuer", "cluster")
    admin.go("Routes")
    admin.button("Edit DNS names").click()
    admin.fill({"Names": "shop.example.com"})
    assert "“Names” needs “Provider” or “Name server”" in admin.refusal()
    admin.fill({"Name server": "127.0.0.1:5399", "TSIG key": "swarm:c2VjcmV0"})
    admin.dialog.get_by_role("button", name="Test and save").click()
    expect(admin.dialog.get_by_role("alert")).to_contain_text("127.0.0.1")
    assert "c2VjcmV0" not in admin.dialog.inner_text()
    faults = faults_of(admin, "dns-settings")
    assert site.get("/proxy/v1")["DnsNames"] == []
    expect(admin.dialog.locator(".command code")).to_have_text(
        "swarm proxy enable --dns-name shop.example.com --dns-server 127.0.0.1:5399 "
        "--dns-key-file FILE"
    )
    admin.page.keyboard.press("Escape")

    proxy = site.get("/proxy/v1")
    name = {"Name": "shop.example.com", "Addresses": ["192.0.2.1"], "TtlSeconds": 60}
    admin.page.route("**/proxy/v1", lambda route: route.fulfill(json=proxy | {"DnsNames": [name]}))
    expect(admin.row("shop.example.com")).to_contain_text("Published192.0.2.160 s")
    assert faults + faults_of(admin, "dns-names") == []


def test_a_worker_is_rebooted_after_its_outages_were_shown(site, admin, new_tab):
    """Only administrators may do that."""
    options = ("--constraint", "node.hostname==w1", "--mount", "src=files,dst=/data", "--init")
    site.swarm("service", "create", "--name", "pinned", *options, "web:1")
    member = add_member(site, new_tab, "tom")
    member.go("Nodes")
    expect(member.button("Reboot nodes")).to_be_disabled()
    admin.go("Nodes")
    admin.button("Reboot nodes").click()
    admin.fill({"Only those that need it": False})
    expect(admin.dialog).to_contain_text(re.compile("The order is w1.*m1"))
    faults = faults_of(admin, "reboot-plan")
    admin.page.keyboard.press("Escape")
    admin.link("w1").click()
    admin.button("Reboot").click()
    expect(admin.dialog).to_contain_text("w1: service pinned is down until the node is back")
    assert admin.submit() == "swarm node reboot w1"
    run = site.get("/reboots/v1/run")
    _eventually(lambda: site.get("/reboots/v1/run")["Done"] == ["w1"], within=300)

    failed = run | {"State": "failed", "Left": ["w1", "m1"], "Message": "it is not back"}
    admin.page.route("**/reboots/v1/run", lambda route: route.fulfill(json=failed))
    expect(admin.main.get_by_role("alert")).to_contain_text("stopped at w1It is not back")
    assert faults + faults_of(admin, "reboot-failed") == []

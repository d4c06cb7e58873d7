"""The pages for backups."""

import re

import pytest
from playwright.sync_api import expect

from tests.integration.backups.conftest import (
    create_service,
    find_content,
    list_backups,
    set_directory_target,
)
from tests.ui.callers import signed_in
from tests.ui.test_pages import faults_of

pytestmark = pytest.mark.integration

HOSTS = (1, 0)


def add_member(site, new_tab, name, role):
    """Return the tab of a new user who has a role on the collection of the shop."""
    site.add_user(name)
    site.post("/access/v1/grants", {"Subject": name, "Role": role, "Collection": "/Shared/shop"})
    return signed_in(new_tab, name)


def restore_over_copy(alice, backup):
    """Restore to a volume that exists, which is refused at first."""
    alice.button(f"Restore {backup}").click()
    alice.fill({"To another volume": "copy"})
    alice.dialog.locator("button[type=submit]").click()
    expect(alice.dialog.get_by_role("alert")).to_contain_text("olume copy exists on m1")
    assert alice.accept() == f"swarm volume restore --id {backup} --to copy orders --force"
    expect(alice.row("copy-before-")).to_contain_text("Done")


def verify_and_drill(cluster, admin):
    """Verify and drill everything, and cancel a check that does not end."""
    assert admin.act("Verify") == "swarm backup-target verify"
    expect(admin.row("Verification of volume orders")).to_contain_text("Done")
    expect(admin.row("Verification of the cluster")).to_contain_text("Done")
    cluster.swarm("m1", "volume", "create", "--label", "swarm.backup.check=sleep 600", "orders")
    expect(admin.main).to_contain_text(re.compile("Last restored\\s*Not yet"))
    admin.button("Drill").click()
    admin.dialog.locator("button[type=submit]").click()
    expect(admin.dialog).to_contain_text("payroll on m1 has no backup yet")
    admin.page.keyboard.press("Escape")
    expect(admin.row(re.compile("Drill of volume orders"))).to_contain_text(
        "Running the check command"
    )
    assert "backup-target cancel" in admin.act("Cancel: Drill of volume orders on m1")
    expect(admin.row(re.compile("Drill of volume orders"))).to_contain_text("It was cancelled")
    expect(admin.row("Drill of the cluster")).to_contain_text("Done")
    expect(admin.main).not_to_contain_text(re.compile("Last restored\\s*Not yet"))


def delete_backup(admin, backup):
    """Delete one backup of the orders."""
    admin.link("orders").click()
    assert admin.act(f"Delete {backup}") == f"swarm volume rm-backups --id {backup} orders"
    expect(admin.row("Deletion of backups")).to_contain_text("Done")
    admin.go("Backups")


def test_members_back_up_and_restore_only_their_volumes(site, admin, new_tab, tmp_path):
    """The administrator also has the target, and sees a failure on the page and as an alert."""
    cluster = site.cluster
    admin.go("Backups")
    expect(admin.link("Set up backups")).to_be_visible()
    site.post("/access/v1/collections", {"Path": "/Shared/shop"})
    create_service(cluster, "orders", "", "", "--collection", "/Shared/shop")
    create_service(cluster, "payroll", "")
    (find_content(cluster, "m1", "orders") / "note").write_text("first")
    alice = add_member(site, new_tab, "alice", "restricted-control")
    alice.go("Backups")
    expect(alice.main).to_contain_text("Nothing is backed up until an administrator")
    set_directory_target(cluster, tmp_path)

    expect(alice.row("orders")).to_contain_text("Never")
    assert alice.act("Back up now: orders on m1") == "swarm volume backup --node m1 orders"
    expect(alice.row("Backup of volume orders")).to_contain_text("Done")
    expect(alice.main).not_to_contain_text(re.compile("Never|payroll|Target|Verify|everything"))
    (find_content(cluster, "m1", "orders") / "note").write_text("mistake")
    alice.link("orders").click()
    backup = list_backups(cluster, "orders")[0]["ID"][:12]
    command = alice.act(f"Restore {backup}", {"To another volume": "copy"})
    assert command == f"swarm volume restore --id {backup} --to copy orders"
    expect(alice.row("is restored to copy on m1")).to_contain_text("Done")
    assert (find_content(cluster, "m1", "copy") / "note").read_text() == "first"
    assert (find_content(cluster, "m1", "orders") / "note").read_text() == "mistake"
    restore_over_copy(alice, backup)
    alice.button(f"Restore {backup}").click()
    expect(alice.dialog).to_contain_text("are restarted. Its former content is kept")
    alice.submit()
    expect(alice.row("orders-before-")).to_contain_text("Done")
    assert (find_content(cluster, "m1", "orders") / "note").read_text() == "first"
    faults = faults_of(alice, "volume-backups")

    viewer = add_member(site, new_tab, "viewer", "view-only")
    viewer.go("Volumes")
    viewer.link("Backups of orders").click()
    expect(viewer.main.get_by_role("table", name="backups")).to_contain_text(backup)
    expect(viewer.main.get_by_role("button", name=re.compile("Back up|Restore"))).to_have_count(0)

    expect(admin.main).to_contain_text(str(tmp_path / "target"))
    verify_and_drill(cluster, admin)
    delete_backup(admin, backup)
    (tmp_path / "target").rename(tmp_path / "unmounted")
    assert admin.act("Back up everything") == "swarm backup-target run"
    expect(admin.row(re.compile("Backup of volume payroll"))).to_contain_text("Failed")
    expect(admin.row("payroll on m1 has failed")).to_contain_text("Needs attention")
    expect(admin.main.get_by_role("alert")).to_contain_text("backup of the cluster has failed")
    faults += faults_of(admin, "backups")
    admin.go("Alerts")
    admin.link("volume/payroll").click()
    expect(admin.main.get_by_role("alert")).to_contain_text("payroll on m1 has failed")
    assert faults == []
    (tmp_path / "unmounted").rename(tmp_path / "target")  # The next test needs it.


def test_restore_dialog_offers_a_time_if_the_volume_has_a_log(site, admin, tmp_path):
    """The page is told of a log that the volume lacks, so the manager refuses the time."""
    create_service(site.cluster, "ledger", "")
    if not site.cluster.api("m1", "GET", "/backups/v1/status")["HasTarget"]:
        set_directory_target(site.cluster, tmp_path)
    site.cluster.swarm("m1", "volume", "backup", "ledger")
    rows = site.cluster.api("m1", "GET", "/backups/v1/volumes?name=ledger")
    backup = rows[0]["Backups"][0]
    rows[0]["Periods"] = [{"Start": backup["TakenAt"], "End": "2099-01-01T00:00:00Z"}]
    admin.page.route("**/backups/v1/volumes?name=ledger", lambda route: route.fulfill(json=rows))
    admin.go("Backups")
    admin.link("ledger").click()
    admin.button(f"Restore {backup['ID'][:12]}").click()
    admin.dialog.get_by_label("Time").fill("2098-06-15T14:02:03")
    expect(admin.dialog).to_contain_text(re.compile(r"volume restore --at 2098-06-1.T..:..:03"))
    admin.fill({"To another volume": "ledger"})
    with admin.page.expect_request("**/volumes/restore?*") as sent:
        admin.dialog.get_by_role("button", name="Restore", exact=True).click()
    seconds = admin.page.evaluate("new Date(2098, 5, 15, 14, 2, 3).getTime() / 1000")
    body = sent.value.post_data_json
    assert (body["BackupID"], body["Before"]) == (backup["ID"], seconds)
    assert body["Force"] is False, "that would skip the guard for services with several volumes"
    expect(admin.dialog).to_contain_text("unless the backup's log has that time")

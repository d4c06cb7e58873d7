"""The pages of replicated volumes, with real copies on three nodes."""

import re

import pytest
from playwright.sync_api import expect

from tests.integration.cluster.conftest import _eventually
from tests.ui.callers import signed_in
from tests.ui.test_pages import faults_of

pytestmark = pytest.mark.integration

HOSTS = (1, 2)


def run_in_task(site, command):
    """Return the output of a command in the service's task; "" while it has none."""
    return site.swarm("exec", "db.1", "sh", "-c", command, check=False)


def find_copy(tab, role):
    """Return the row of a copy."""
    return tab.main.get_by_role("table", name="copies").locator("tbody tr", has_text=role)


def restore_snapshot(site, admin):
    """Undo a write with a snapshot, and remove that."""
    _eventually(lambda: run_in_task(site, "echo first | tee /data/note"))
    assert admin.act("Take snapshot", {"Name": "good"}) == "swarm volume snapshot create data good"
    expect(admin.row("Taken by hand")).to_contain_text(re.compile("good.*w., w."))
    assert run_in_task(site, "echo mistake | tee /data/note")
    admin.act("Restore good")
    expect(admin.row("Before a restore")).to_have_count(1)
    expect(admin.main.get_by_role("table", name="operations")).to_contain_text("Done")
    _eventually(lambda: run_in_task(site, "cat /data/note") == "first\n")
    admin.act("Remove good")
    expect(admin.row("Taken by hand")).to_have_count(0)


def test_a_volume_is_created_restored_migrated_promoted_and_removed(site, admin, new_tab):
    """The list has it once, with its owner, the age of its standby and its space."""
    admin.go("Volumes")
    values = {"Name": "data", "Size": "256M", "Copy every": "1s"}
    command = admin.act("Create replicated volume", values)
    assert (
        command == "swarm volume create --driver replicated --opt size=256M --opt interval=1s data"
    )
    site.swarm(
        *("service", "create", "-d", "--name", "db", "--constraint", "node.role==worker"),
        *("--mount", "src=data,dst=/data", "web:1"),
    )
    # A first copy on the manager stays until both workers have one.
    expect(find_copy(admin, "Owner")).to_have_text([re.compile(r"^w\d")])
    expect(find_copy(admin, "Standby")).to_have_text([re.compile(r"^w\d.*Ready\d+ s")])
    assert admin.act("Options", {"Size": "300M"}) == "swarm volume update --opt size=300M data"
    restore_snapshot(site, admin)

    standby = find_copy(admin, "Standby").get_by_role("link").inner_text()
    owner, former = standby, ({"w1", "w2"} - {standby}).pop()
    assert admin.act("Migrate") == f"swarm volume migrate data {owner}"
    expect(find_copy(admin, "Owner")).to_contain_text(owner)
    expect(find_copy(admin, "Standby")).to_contain_text(re.compile(r"Ready\d+ s"))
    faults = faults_of(admin, "replicated-volume")
    site.swarm("volume", "create", "plain")
    admin.go("Volumes")
    expect(admin.row("plain")).to_have_count(1)
    expect(admin.row("data")).to_have_text(
        [re.compile(rf"Ready{owner}{former} \(\d+ s old\).*B of 300 MiB")]
    )
    faults += faults_of(admin, "replicated-volumes")

    site.add_user("viewer")
    site.post("/access/v1/grants", {"Subject": "viewer", "Role": "view-only", "Collection": "/"})
    viewer = signed_in(new_tab, "viewer")
    viewer.open("/volumes/-/data")
    expect(find_copy(viewer, "Owner")).to_contain_text(owner)
    expect(viewer.button("Take snapshot")).to_be_disabled()

    site.cluster.lab.kill(owner)
    admin.go("Alerts")
    expect(admin.row(f"node/{owner}").first).to_contain_text("volume promote")
    admin.go("Volumes")
    admin.link("data").click()
    admin.button("Promote a copy").click()
    expect(admin.dialog).to_contain_text(f"The copy on {former} may lack the last")
    faults += faults_of(admin, "replicated-promotion")
    admin.submit()
    expect(find_copy(admin, "Owner")).to_contain_text(former)
    _eventually(lambda: run_in_task(site, "cat /data/note") == "first\n")

    site.swarm("service", "rm", "db")
    _eventually(lambda: not site.get("/containers/json", former))
    assert admin.act("Remove") == "swarm volume rm data"
    admin.wait_for("Volumes")
    assert site.get("/replication/v1/volumes") == []
    assert faults == []


def test_application_says_what_the_loss_of_each_node_does(site, admin):
    """With the remedy."""
    site.swarm(
        *("service", "create", "-d", "--name", "pinned", "--constraint", "node.hostname==m1"),
        *("--mount", "src=pages,dst=/data", "web:1"),
    )
    admin.go("Services")
    admin.link("pinned").click()
    rows = admin.main.get_by_role("table", name="nodes").locator("tbody tr")
    expect(rows.first).to_contain_text(re.compile("m1Stops.*volume pages is only on that node"))
    expect(rows.last).to_contain_text("Goes on")
    assert faults_of(admin, "survival") == []

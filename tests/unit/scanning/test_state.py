"""Schedules, dismissals and the removal of reports."""

from urllib.parse import unquote

import pytest

from manager.scanning import ecosystems, state
from manager.scanning.convert import database_status
from manager.scanning.verdict import applicable
from manager.store import Transaction, View
from proto.errors import InvalidError
from proto.images.scanchanges import Dismiss, RecordDatabase, ScanChange
from proto.levels import FEATURE_LEVEL
from proto.objects import Cluster, ClusterImage, Dismissal, ScanReport, VulnDatabase
from proto.objects.scanning import VULN_DATABASE_ID

DAY = 86_400


@pytest.mark.parametrize(
    ("fields", "due_at"),
    [
        ({"interval_seconds": 0}, None),
        ({"images": ()}, 7),
        ({}, 100 + DAY),
        ({"failed_at": 2 * DAY}, 2 * DAY + 3600),
    ],
)
def test_next_download(fields, due_at):
    """A failed one is repeated sooner."""
    usual = {"images": ("x",), "updated_at": 7, "imported_at": 100, "interval_seconds": DAY}
    assert state.next_update_at(VulnDatabase(id="", **usual | fields)) == due_at


@pytest.mark.parametrize(
    "url",
    ["file:///x", "http://", "http://a b", "http://a:x/", "http://u:secret@a/", "http://a/?secret"],
)
def test_invalid_urls(url):
    """The message repeats no secret."""
    with pytest.raises(InvalidError) as caught:
        state.check_urls([url])
    assert "secret" not in caught.value.message


@pytest.mark.parametrize(
    "fields",
    [
        {"reason": ""},
        {"reason": "a\nb"},
        {"vulnerability": "*"},
        {"expires_at": 1},
        {"expires_at": 1e9},
    ],
)
def test_invalid_dismissals(fields):
    """Each needs a reason, and an expiry within a year."""
    valid = {"id": "", "vulnerability": "CVE-2024-1", "reason": "unused", "expires_at": DAY}
    state.check_dismissal(Dismissal(**valid), 10)
    with pytest.raises(InvalidError):
        state.check_dismissal(Dismissal(**valid | fields), 10)


def test_a_dismissal_holds_in_its_collection_and_repository_until_it_expires():
    """One in a collection below does not count."""
    rows = [
        Dismissal(id="above", collection="/Shared", expires_at=20),
        Dismissal(id="expired", expires_at=10),
        Dismissal(id="below", collection="/Shared/shop/test", expires_at=20),
        Dismissal(id="image", repository="ops/shop", expires_at=20),
        Dismissal(id="other", repository="ops/other", expires_at=20),
    ]
    assert [row.id for row in applicable(rows, ["/Shared/shop"], "ops/shop", 10)] == [
        "above",
        "image",
    ]


def test_reports_stay_while_their_image_is_stored_or_running():
    """Others stay until their time is up."""
    tx = Transaction(View.empty(), 0.0)
    tx.create(Cluster(id="c", feature_level=FEATURE_LEVEL))
    tx = Transaction(tx.to_view(), 0.0)
    tx.create(ClusterImage(id="stored"))
    for fields in (
        {"id": "stored"},
        {"id": "deleted"},
        {"id": "recent", "kept_until": 200},
        {"id": "running", "tasks": ("a",)},
        {"id": "stopped", "tasks": ("b",)},
    ):
        tx.create(ScanReport(**fields))
    changes = state.tidy_reports(tx, {"a"}, 100)
    assert changes.keys() == {"deleted", "stopped"}
    assert changes["deleted"] is None
    assert (changes["stopped"].tasks, changes["stopped"].kept_until) == ((), 100 + DAY)


def test_a_dismissal_lifts_only_policies_within_its_authors_rights():
    """An administrator's counts even if it is limited to the team's collection."""
    shop = "/Shared/shop"
    rows = [
        Dismissal(id=name, collection=shop, authority=authority, expires_at=20)
        for name, authority in (("admin", "/"), ("member", shop), ("older", ""))
    ]
    assert [row.id for row in applicable(rows, [shop], "", 10, "/")] == ["admin"]
    assert applicable(rows, [shop], "", 10, shop) == rows


def test_the_database_is_as_old_as_its_oldest_ecosystem():
    """A fresh ecosystem does not hide a stale one."""
    tx = Transaction(View.empty(), 701 * DAY)
    tx.create(Cluster("cluster", feature_level=FEATURE_LEVEL))
    tx = Transaction(tx.to_view(), tx.now)
    tx.create(ClusterImage("file"))
    newest = {"Debian": DAY, "npm": 700 * DAY}
    row = VulnDatabase(
        VULN_DATABASE_ID, images=("file",), newest_at=700 * DAY, newest_by_family=newest
    )
    dismissal = Dismissal(
        "d", vulnerability="CVE-1", reason="r", expires_at=702 * DAY, authority="/"
    )
    for change in (RecordDatabase(row), Dismiss(dismissal)):
        state.apply_change(tx, ScanChange(change))
    assert database_status(tx, tx.now).age_seconds == 700 * DAY


def test_the_default_archives_have_every_supported_ecosystem():
    """Bitnami's has the advisories about programs."""
    archives = {unquote(url.split("/")[-2]) for url in state.DEFAULT_URLS}
    assert set(map(ecosystems.of_advisory, archives)) == set(ecosystems.KINDS)

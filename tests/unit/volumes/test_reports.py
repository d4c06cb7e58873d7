"""What nodes find in their volumes, and what the cluster makes of it."""

import math
import os
import time
from pathlib import Path

import pytest

from manager.store.volumes.reports import forget_orphan, store_absence, store_report
from proto.objects import LocalVolume, VolumeContent
from proto.volumes.volumereports import VolumeReport
from tests.unit.volumes.conftest import service
from worker.inventory.probing import MountedAt, probe_volume
from worker.inventory.service import VolumeInventory
from worker.volume.store import VolumeStore


async def test_digest_changes_with_the_first_file_only(tmp_path):
    """So a busy database costs the managers nothing."""
    volumes = VolumeStore(tmp_path)
    inventory = VolumeInventory(volumes, list)
    digests = [await inventory.compute_digest()]
    path = Path(volumes.create("rows", now=time.time()).path)
    for name in "abc":
        digests.append(await inventory.compute_digest())
        (path / name).touch()
    assert "" == digests[0] != digests[1] != digests[2] == digests[3]


def test_files_of_the_image_are_no_data_in_an_anonymous_volume(tmp_path):
    """A link is not followed."""
    volumes = VolumeStore(tmp_path)
    path = Path(volumes.create("a" * 64, now=time.time(), owner="container").path)
    (path / "lib").mkdir()
    (path / "lib/default.conf").touch()
    (path / "link").symlink_to(tmp_path)
    for entry in (path / "lib/default.conf", path / "lib", path / "link", path):
        os.utime(entry, (1, 1), follow_symlinks=False)

    def probe():
        return probe_volume(volumes, "a" * 64, MountedAt("/data", "t", True), is_thorough=False)

    assert probe().content is VolumeContent.EMPTY
    (path / "lib/rows").write_text("orders")
    assert probe().content is VolumeContent.DATA


def test_damaged_record_is_not_reported_as_a_removal(tmp_path):
    """The files are still there."""
    volumes = VolumeStore(tmp_path)
    Path(volumes.create("rows", now=1).path).with_name("volume.json").write_text("{")
    assert probe_volume(volumes, "rows", None, is_thorough=True) == VolumeReport("rows")


async def test_writes_to_a_volume_in_use_are_not_stored(world):
    """Each report has a later time."""
    await world.deploy(service("db", "rows"))
    await world.fill("m1", "rows")
    version = world.view.version
    await world.fill("m1", "rows")
    assert world.view.version == version


@pytest.mark.parametrize(
    "report",
    [VolumeReport("../x", 1), VolumeReport("rows", math.nan), VolumeReport("rows", 1, "/\x1b[2J")],
)
async def test_invalid_report_is_ignored(world, report):
    """A node is not trusted with the managers' state."""
    await world.store.update(lambda tx: store_report(tx, "w1", report, 0, is_wanted=True))
    assert list(world.view.table(LocalVolume)) == []


async def test_missing_volume_keeps_its_service_until_another_is_filled(world):
    """A report from before the task's start changes nothing."""
    before = world.view.version
    await world.deploy(service("db", "rows", on="w1"))
    await world.deploy(service("db", "rows", replicas=0))
    await world.store.update(lambda tx: store_absence(tx, "w1/rows", before))
    assert world.check() == ""
    await world.store.update(lambda tx: store_absence(tx, "w1/rows", tx.base))
    assert "gone from their nodes: rows on w1" in world.check()
    await world.fill("w2", "rows")
    await world.deploy(service("db", "rows"))
    assert world.locate("db") == ["w2"]


async def test_rows_of_a_removed_node_go_when_nothing_needs_them(world):
    """A stopped service still gets its volume back by a restore."""
    await world.deploy(service("db", "rows"), service("web", "pages", on="w1"))
    await world.deploy(service("web", "pages", replicas=0))
    await world.fill("w1", "unused")
    await world.control.nodes.remove("w1", force=True)
    await world.store.batch([row.id for row in world.view.table(LocalVolume)], forget_orphan)
    assert sorted(row.id for row in world.view.table(LocalVolume)) == ["m1/rows", "w1/pages"]

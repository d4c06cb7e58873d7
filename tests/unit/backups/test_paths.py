"""The restore of a node's path, the size of one, and the disks below it."""

from types import SimpleNamespace

import pytest

from proto.errors import ConflictError
from worker.backups.disks import list_underlying, shares_disk
from worker.backups.messages import TOO_LARGE, TakeBackup
from worker.backups.paths import install_content, prepare_staging
from worker.backups.space import is_larger
from worker.backups.taking import take_backup


def _fetch(staging):
    (content := staging / "ready/db").mkdir(mode=0o710, parents=True)
    (content / "base").mkdir()
    (content / "base/rows").write_text("orders")
    (content / "version").write_text("18")
    return content


def _list_files(path):
    return sorted(str(found.relative_to(path)) for found in path.rglob("*"))


@pytest.mark.parametrize("made", ["", "srv/db", "srv/db/base/empty"])
def test_missing_or_empty_path_is_filled(tmp_path, made):
    """It gets its mode back, and nothing else is left."""
    (tmp_path / made).mkdir(parents=True, exist_ok=True)
    staging = prepare_staging(path := tmp_path / "srv/db")
    _fetch(staging)
    install_content(staging, path)
    assert _list_files(path.parent) == ["db", "db/base", "db/base/rows", "db/version"]
    assert path.stat().st_mode & 0o777 == 0o710
    assert prepare_staging(path) is None


def test_interrupted_restore_is_finished(tmp_path):
    """Neither half a download nor half of the moved files count as content."""
    (prepare_staging(tmp_path) / "incoming").write_text("half")
    staging = prepare_staging(tmp_path)
    assert _list_files(staging) == []
    (_fetch(staging) / "base").rename(tmp_path / "base")
    install_content(prepare_staging(tmp_path), tmp_path)
    assert _list_files(tmp_path) == ["base", "base/rows", "version"]


def test_file_that_appears_meanwhile_is_kept(tmp_path):
    """The restore fails instead."""
    _fetch(staging := prepare_staging(tmp_path))
    (tmp_path / "version").write_text("mine")
    with pytest.raises(ConflictError, match="has appeared"):
        install_content(staging, tmp_path)
    assert (tmp_path / "version").read_text() == "mine"


def test_size_of_a_path_leaves_out_holes(tmp_path):
    """They take no space in a backup."""
    (tmp_path / "rows").write_bytes(b"x" * 5000)
    with (tmp_path / "disk").open("wb") as file:
        file.truncate(1 << 30)
    assert [is_larger(tmp_path, size) for size in (4999, 1 << 20)] == [True, False]
    assert is_larger(tmp_path / "rows", 4999)


def test_partitions_and_logical_volumes_lead_to_their_disk(tmp_path):
    """A second file system on the same disk fails with it."""
    for name in ("sda/sda1", "sda/sda2", "dm-0/slaves"):
        (tmp_path / name).mkdir(parents=True)
    for name in ("sda1", "sda2"):
        (tmp_path / "sda" / name / "partition").touch()
    (tmp_path / "dm-0/slaves/sda2").symlink_to(tmp_path / "sda/sda2")
    assert list_underlying(tmp_path / "dm-0") == list_underlying(tmp_path / "sda/sda1") == {"sda"}
    assert shares_disk(str(tmp_path), ["/proc", str(tmp_path / "sda")])
    assert not shares_disk(str(tmp_path), ["/proc", str(tmp_path / "missing")])


async def test_very_large_path_is_not_read_without_consent(tmp_path):
    """The leader recognises the message, and adds how to agree."""
    (tmp_path / "rows").write_bytes(b"x" * 5000)
    fields = {"created_at": 0.0, "collection": "/", "password": "", "parent": "", "command": ""}
    order = TakeBackup(
        name=str(tmp_path), method="pause", limit_seconds=60, size_bytes_max=4999, **fields
    )
    with pytest.raises(ConflictError, match=f"^{TOO_LARGE} 4.999kB"):
        await take_backup(SimpleNamespace(host=None), order)

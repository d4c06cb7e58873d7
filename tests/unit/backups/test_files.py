"""What a node does to the files of volumes."""

import mmap
import os
import time
from pathlib import Path

import pytest

from proto.objects import Ownership
from worker.backups import changes, swapping
from worker.backups.holes import dig_holes
from worker.backups.messages import name_staging_volume
from worker.options.mounts import VolumeRequest
from worker.volume.store import VolumeStore


def wait_for_next_tick(directory):
    """Return a file time that is later than all earlier ones."""
    marker, start = directory / "marker", time.time_ns()
    while marker.touch() or marker.stat().st_ctime_ns <= start:
        time.sleep(0.001)
    return marker.stat().st_ctime_ns


def test_file_that_is_written_through_a_mapping_is_read_again(tmp_path):
    """It gets a new ctime, which a further write would not give it. Its mtime stays as it was."""
    (volume := tmp_path / "volume").mkdir()
    mapped, idle = volume / "mapped", volume / "idle"
    idle.write_bytes(b"x")
    mapped.write_bytes(bytes(4096))
    with mapped.open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[0] = 1
        since = wait_for_next_tick(tmp_path)
        assert not changes.has_changed(volume, since)
        memory[0] = 2
        seen, idle_seen = mapped.stat(), idle.stat()
        wait_for_next_tick(tmp_path)
        assert changes.has_changed(volume, since)
        changes.mark_changes(volume, since)
    assert mapped.stat().st_ctime_ns > seen.st_ctime_ns
    assert mapped.stat().st_mtime_ns == seen.st_mtime_ns
    assert idle.stat().st_ctime_ns == idle_seen.st_ctime_ns


def test_holes_are_dug_without_changing_anything_else(tmp_path):
    """Zeros at the start, in the middle and at the end."""
    file, content = (
        tmp_path / "sparse",
        bytes(1 << 20) + b"a" + bytes(1 << 20) + b"b" + bytes(1 << 20),
    )
    file.write_bytes(content)
    file.chmod(0o4750)
    os.utime(file, ns=(1, 2))
    dig_holes(tmp_path)
    status = file.stat()
    assert (status.st_mtime_ns, status.st_mode & 0o7777) == (2, 0o4750)
    assert status.st_blocks * 512 <= 4 << 16
    assert file.read_bytes() == content


@pytest.mark.parametrize("is_exchanged", [False, True])
def test_swap_that_a_crash_interrupts_loses_nothing(tmp_path, monkeypatch, is_exchanged):
    """Before the exchange the restore is dropped, and after it the former content is kept."""
    volumes = VolumeStore(tmp_path)
    volume = volumes.create("db", now=1, collection="/Shared/shop")
    staging = volumes.create(name_staging_volume("job"), now=2)
    Path(volume.path, "file").write_text("former")
    Path(staging.path, "file").write_text("restored")
    exchange = swapping.kernel.exchange_paths

    def crash(*paths):
        if is_exchanged:
            exchange(*paths)
        raise KeyboardInterrupt

    monkeypatch.setattr(swapping.kernel, "exchange_paths", crash)
    with pytest.raises(KeyboardInterrupt):
        swapping.exchange_content(staging, volume, "db-before")
    swapping.finish_swap(volumes, "job", 3)
    found = {v.name: (v.collection, Path(v.path, "file").read_text()) for v in volumes.all()}
    expected = {"db": "restored", "db-before": "former"} if is_exchanged else {"db": "former"}
    assert found == {name: ("/Shared/shop", text) for name, text in expected.items()}
    assert swapping.is_restored_by(volume, "job") == is_exchanged


def test_backup_labels_of_a_mount_apply_to_an_existing_volume(tmp_path):
    """A stack also removes them. A task of another collection changes nothing."""
    volumes, off = VolumeStore(tmp_path), {"swarm.backup": "false"}
    volumes.create("db", now=1, labels={"a": "b"}, collection="/Shared/shop")

    def mount(labels, collection="/Shared/shop"):
        ownership = Ownership(collection=collection)
        volumes.resolve(VolumeRequest(name="db", labels=labels), "task", 2, ownership=ownership)
        return volumes.inspect("db").labels

    assert mount(off, "/Shared/bank") == {"a": "b"}
    assert mount({**off, "a": "c"}) == mount({}) == {"a": "b", **off}
    assert mount({"com.docker.stack.namespace": "shop"}) == {"a": "b"}

"""Whether a restore fits, and whether a backup has all files."""

import asyncio
import os
from types import SimpleNamespace

import pytest

from proto.errors import ResourceExhaustedError
from worker.backups import restic, space

MB = 1_000_000


@pytest.fixture
def _little_space(monkeypatch):
    monkeypatch.setattr(space, "spare_bytes", lambda _: 2 * MB)


@pytest.mark.usefixtures("_little_space")
@pytest.mark.parametrize(
    ("replica", "is_sparse", "is_dump", "mode", "message"),
    [
        ("", False, False, "restore-size", "needs 3MB, and the disk .* has 2MB"),
        ("", True, False, "blobs-per-file", "needs 3MB to 9MB"),
        ("", True, True, "raw-data", "needs about 9MB"),
        ("db", False, False, "blobs-per-file", "volume update --opt size=[0-9]+M db"),
    ],
)
async def test_only_the_least_size_refuses(
    tmp_path, monkeypatch, *, replica, is_sparse, is_dump, mode, message
):
    """Holes, hard links and a wordy dump make a backup look larger."""
    monkeypatch.setattr(space, "restores_holes", lambda: asyncio.sleep(0, is_sparse))
    sizes, destination = {mode: MB}, space.Destination(tmp_path, replica)
    tool = SimpleNamespace(measure_snapshot=lambda _, key: asyncio.sleep(0, sizes[key]))
    await space.check_fit(destination, tool, "id", 9 * MB, is_dump=is_dump)
    sizes[mode] = 3 * MB
    with pytest.raises(ResourceExhaustedError, match=message):
        await space.check_fit(destination, tool, "id", 9 * MB, is_dump=is_dump)


@pytest.mark.usefixtures("_little_space")
async def test_copy_counts_neither_holes_nor_links(tmp_path):
    """It is checked before anything is written to the volume."""
    (tmp_path / "a").write_bytes(os.urandom(MB))
    os.truncate(tmp_path / "a", 50 * MB)
    for name in "bc":
        (tmp_path / name).hardlink_to(tmp_path / "a")
    await space.check_copy_fits(space.Destination(tmp_path, "db"), tmp_path)
    (tmp_path / "d").write_bytes(os.urandom(2 * MB))
    with pytest.raises(ResourceExhaustedError, match="needs 3"):
        await space.check_copy_fits(space.Destination(tmp_path, "db"), tmp_path)


@pytest.mark.parametrize("has_error", [False, True])
async def test_vanished_files_hide_no_unreadable_one(has_error):
    """Neither do their long names count as another error."""
    causes = ['"Path":"no such file or directory","Err":5'] * has_error
    causes += [
        f'"Path":"{"x" * 500}","Err":2',
        '"message":"lstat a: no such file or directory"',
    ] * 20
    stream, errors = asyncio.StreamReader(), restic._ResticErrors()
    for cause in causes:
        stream.feed_data(f'{{"message_type":"error","error":{{{cause}}},"item":"a"}}\n'.encode())
    stream.feed_eof()
    await errors.read(stream)
    assert ('"Err":5' if has_error else restic.VANISHED) in errors.unread


@pytest.mark.parametrize("name", ["gone", "present", "\\ufffd", "/elsewhere"])
async def test_an_error_without_a_cause_is_excused_only_if_the_file_is_gone(name, tmp_path):
    """These are the lines of restic 0.16, which Ubuntu 24.04 has."""
    (tmp_path / "present").touch()
    stream, errors = asyncio.StreamReader(), restic._ResticErrors(tmp_path)
    line = f'"message_type":"error","error":{{}},"during":"archival","item":"{tmp_path / name}"'
    stream.feed_data(f"{{{line}}}\n".encode())
    stream.feed_eof()
    await errors.read(stream)
    assert errors.unread == (restic.VANISHED if name == "gone" else f"{{{line}}}")


async def test_cause_is_found_before_a_stack_trace():
    """Version 0.14 prints one for an unexpected error, and it may be longer than the kept lines."""
    stream, errors = asyncio.StreamReader(), restic._ResticErrors()
    frames = b"main.run\n\tcmd/main.go:98\n" * 20 + b"runtime.goexit\n\truntime/asm_amd64.s:1594\n"
    stream.feed_data(b"Unknown blob 3e70c315\n" + frames)
    stream.feed_eof()
    await errors.read(stream)
    assert errors.summarize() == "Unknown blob 3e70c315"

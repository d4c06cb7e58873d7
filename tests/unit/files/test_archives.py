"""Archives of containers' files."""

import io
import os
import tarfile

import pytest

from worker.files import packing, tree
from worker.standalone.changes import changes_of


def test_a_large_file_may_follow_a_full_piece(tmp_path):
    """No piece is empty then: everybody takes that for the end, and the rest would be lost."""
    (tmp_path / "z").write_bytes(b"z" * 100_000)
    root = os.open(tmp_path, os.O_RDONLY)
    for blocks in range(128):
        (tmp_path / "a").write_bytes(bytes(blocks * tarfile.BLOCKSIZE))
        pieces = list(packing.pack(root, "/."))
        assert all(pieces)
        with tarfile.open(fileobj=io.BytesIO(b"".join(pieces))) as archive:
            assert archive.getnames() == [".", "./a", "./z"]
    os.close(root)


def test_the_depth_of_a_tree_takes_no_memory_without_end(tmp_path):
    """An archive is refused, and the list of changes stops there."""
    root = os.open(tmp_path, os.O_RDONLY)
    with tree.Cursor(root) as cursor:
        for _ in range(100):
            os.mkdir("d" * 255, dir_fd=cursor.fd)
            cursor.enter("d" * 255)
    with pytest.raises(OSError, match="nested too deeply"):
        list(packing.pack(root, "/."))
    assert len(changes_of(tmp_path, ())) == packing.PATH_CHARACTERS_MAX // 256
    os.close(root)

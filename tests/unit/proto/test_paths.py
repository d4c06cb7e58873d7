"""A file that cannot be read does not count as missing, with any version of Python."""

import errno
import os
import re
from unittest import mock

import pytest

from disk.files import RealFiles
from proto.system.paths import is_directory, path_exists
from tests.support.packages import ROOT
from worker.replication.image import Image


@pytest.mark.parametrize("name", [".", "file", "missing", "file/below", "loop", "a\0b"])
def test_answers_are_those_of_pathlib(tmp_path, name):
    """These paths can be judged."""
    (tmp_path / "file").touch()
    (tmp_path / "loop").symlink_to("loop")
    path = tmp_path / name
    assert (path_exists(path), is_directory(path)) == (path.exists(), path.is_dir())


def test_an_unreadable_replica_is_not_formatted(tmp_path):
    """Nor is a manager's key taken for missing."""
    failure = OSError(errno.EIO, "the disk fails")
    with mock.patch.object(os, "stat", side_effect=failure):
        with (
            mock.patch.object(Image, "_format") as formatting,
            pytest.raises(OSError, match="fails"),
        ):
            Image(tmp_path).open(1 << 28, ())
        with pytest.raises(OSError, match="fails"):
            RealFiles().exists(tmp_path / "key")
    formatting.assert_not_called()


@pytest.mark.parametrize(
    "folder", ["disk", "raft", "pki", "worker/files", "worker/replication", "worker/volume"]
)
def test_code_that_keeps_data_does_not_ask_pathlib(folder):
    """It uses `proto.system.paths`."""
    files = (ROOT / folder).rglob("*.py")
    assert not [file for file in files if re.search(r"\.(exists|is_dir)\(\)", file.read_text())]

"""Files that are secrets or configs."""

import os
import threading

import pytest

from cli.files import contentfile
from cli.files.contentfile import read_content


def test_a_file_that_changes_while_it_is_read_is_read_again(tmp_path, monkeypatch):
    """Half of a key opens nothing."""
    path, read, changes = tmp_path / "key", contentfile.read_stream, [b"bc", b"cd"]
    path.write_bytes(b"a")

    def read_slowly(file, bytes_max):
        data = read(file, bytes_max)
        if changes:
            path.write_bytes(path.read_bytes() + changes.pop())
        return data

    monkeypatch.setattr(contentfile, "read_stream", read_slowly)
    assert contentfile.read_content(str(path)) == b"acdbc"
    changes += [b"x"] * 100
    with pytest.raises(OSError, match="the file changed while it was being read"):
        contentfile.read_content(str(path))


def test_a_file_without_an_end_is_refused():
    """It would fill the memory."""
    with pytest.raises(OSError, match="larger than 4 MiB"):
        read_content("/dev/zero")


def test_a_pipe_is_read_to_its_end(tmp_path):
    """As in `swarm secret create key <(pass show key)`."""
    path = tmp_path / "pipe"
    os.mkfifo(path)
    writer = threading.Thread(target=path.write_bytes, args=(b"secret",))
    writer.start()
    assert read_content(str(path)) == b"secret"
    writer.join()

"""The files that describe copies can change on a full disk."""

import errno
import json

from worker.replication import records


def test_record_changes_within_the_blocks_that_it_has(tmp_path, monkeypatch):
    """It grows and shrinks."""

    def refuse(*_):
        raise OSError(errno.ENOSPC, "full")

    def list_files():
        return {(file.stat().st_ino, file.stat().st_size) for file in tmp_path.iterdir()}

    path = tmp_path / "copy.json"
    records.replace_record(path, json.dumps("x" * 4000).encode())
    before = list_files()
    monkeypatch.setattr(records, "replace_file", refuse)
    for size in (5000, 6000, 1, 2):
        records.replace_record(path, json.dumps("x" * size).encode())
        assert (json.loads(path.read_text()), list_files()) == ("x" * size, before)

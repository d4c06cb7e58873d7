"""The copy of a log in Docker's format has each line once, wherever the daemon is killed."""

import json
import os
import random

import pytest

from proto.containers.logdrivers import log_settings_of, with_default_format
from proto.errors import InvalidError
from proto.objects import Driver
from worker.runtime.api import JsonLogLimits
from worker.runtime.directory import ContainerDirectory
from worker.runtime.logs.jsonlog import copier, position
from worker.runtime.logs.jsonlog.copier import Copier
from worker.runtime.logs.jsonlog.lines import MESSAGE_BYTES_MAX, JsonLines
from worker.runtime.logs.logpaths import paths
from worker.runtime.logs.rotation import shift_files


def piece(data, tag="F", stream="stdout", number=0):
    """Return a line of conmon's file without its line break."""
    return f"2026-11-24T03:53:14.{number:09}+00:00 {stream} {tag} ".encode() + data


@pytest.fixture
def directory(tmp_path):
    """The directory of a container with a JSON log."""
    container = ContainerDirectory(tmp_path / "abc", tmp_path)
    container.spool.mkdir(parents=True)
    return container


def write(directory, *pieces):
    """Append to the log as conmon does."""
    with directory.log.open("ab") as file:
        file.writelines(line + b"\n" for line in pieces)


def copy_all(directory, limits=None, *, has_ended=True):
    """Copy as a new daemon does."""
    worker = Copier(directory, limits or JsonLogLimits(), {})
    while worker.step(has_ended=has_ended):
        pass


def copied(directory):
    """Return the texts in all JSON files, oldest first."""
    files = paths(directory.path, directory.json_log.name)
    return [json.loads(line)["log"] for file in files for line in file.read_bytes().splitlines()]


def test_entry_has_dockers_members():
    """Invalid UTF-8 is replaced, and a damaged line is skipped."""
    lines = JsonLines({"tag": "web"}, {})
    assert lines.feed(b"nonsense") == b""
    assert lines.feed(piece(b'say "a"\xff', stream="stderr", number=5)).decode() == (
        '{"log":"say \\"a\\"\ufffd\\n","stream":"stderr","attrs":{"tag":"web"},'
        '"time":"2026-11-24T03:53:14.000000005Z"}\n'
    )


def test_pieces_are_joined_and_long_lines_split_between_characters():
    """Only the last entry of a line ends with a line break."""
    lines, data = JsonLines({}, {}), ("€" * 10_000).encode()
    parts = [piece(data[start : start + 8192], "P") for start in range(0, len(data), 8192)]
    output = b"".join(map(lines.feed, [*parts, piece(b"")]))
    texts = [json.loads(line)["log"] for line in output.splitlines()]
    assert "".join(texts) == "€" * 10_000 + "\n"
    assert [len(text.encode()) for text in texts] == [MESSAGE_BYTES_MAX - 1, 13_618]


class KilledError(Exception):
    """The daemon ends here."""


@pytest.mark.parametrize("seed", range(20))
def test_each_line_is_copied_once_despite_kills_and_rotation(directory, monkeypatch, seed):  # noqa: C901 -- one fault for each write
    """Kills come before, after and in the middle of each write."""
    rng, limits = random.Random(seed), JsonLogLimits(max_bytes=3000, files_max=1000)
    save, append, shift = position.save, Copier._append, copier.shift_files

    def maybe_die():
        if rng.random() < 0.1:
            raise KilledError

    def dying_save(path, new):
        maybe_die()
        saved = save(path, new)
        if rng.random() < 0.05:  # Only the beginning of the slot was written.
            with path.open("r+b") as file:
                file.seek(new.sequence % 2 * position._SLOT_BYTES + 12)
                file.write(b"torn")
            raise KilledError
        return saved

    def dying_append(self, data):
        if rng.random() < 0.2:
            append(self, data[: rng.randint(0, len(data))])
            raise KilledError
        return append(self, data)

    def dying_shift(path, files_max):
        shift(path, files_max)
        maybe_die()

    wanted, worker = [], Copier(directory, limits, {})
    with monkeypatch.context() as patch:
        patch.setattr(position, "save", dying_save)
        patch.setattr(Copier, "_append", dying_append)
        patch.setattr(copier, "shift_files", dying_shift)
        for _ in range(150):
            for _ in range(rng.randrange(8)):
                number = len(wanted)
                wanted.append(f"line {number}\n")
                write(directory, piece(b"line ", "P", number=number), piece(b"%d" % number))
            if directory.log.exists() and worker.is_in_newest() and rng.random() < 0.3:
                shift_files(directory.log, 2)
                directory.log.touch()
            try:
                worker.step(has_ended=False)
            except KilledError:
                worker = Copier(directory, limits, {})
    copy_all(directory, limits)
    assert copied(directory) == wanted


def test_unfinished_line_is_written_when_the_container_has_ended(directory):
    """Until then it survives a restart of the daemon."""
    write(directory, piece(b"no end", "P"))
    copy_all(directory, has_ended=False)
    assert copied(directory) == []
    copy_all(directory)
    copy_all(directory)
    assert copied(directory) == ["no end"]


@pytest.mark.parametrize("name", ["json_log", "log"])
def test_copying_continues_after_a_truncation(directory, name):
    """Nothing is copied again."""
    write(directory, piece(b"old", number=1))
    copy_all(directory)
    os.truncate(getattr(directory, name), 0)
    write(directory, piece(b"new and longer", number=2))
    copy_all(directory)
    assert copied(directory) == ["old\n"] * (name == "log") + ["new and longer\n"]


@pytest.mark.parametrize(("files_max", "suffixes"), [(1, [""]), (3, ["", ".1", ".2"])])
def test_rotation_keeps_the_newest_files(directory, files_max, suffixes):
    """They have Docker's names."""
    write(directory, *(piece(b"%d" % number) for number in range(100)))
    copy_all(directory, JsonLogLimits(max_bytes=500, files_max=files_max))
    names = sorted(path.name for path in directory.path.glob("abc*"))
    assert names == [f"abc-json.log{suffix}" for suffix in suffixes]
    texts = copied(directory)
    assert texts == [f"{number}\n" for number in range(100 - len(texts), 100)]


def test_format_option():
    """Only json-file has it, and inherits it from the node."""
    default = Driver(options={"format": "json", "max-file": "3"})
    own = Driver(name="json-file", options={"max-size": "1m"})
    assert with_default_format(own, default).options == {"format": "json", "max-size": "1m"}
    assert with_default_format(Driver(name="local"), default).options == {}
    assert log_settings_of(with_default_format(None, default)).is_json
    assert not log_settings_of(own).is_json
    for wrong in (Driver(options={"format": "xml"}), Driver(name="local", options=default.options)):
        with pytest.raises(InvalidError, match="format"):
            log_settings_of(wrong)

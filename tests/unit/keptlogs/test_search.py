"""A search finds exactly the lines that reading all of them would."""

import random
import re

import pytest

from gotext.timestamps import rfc3339_fixed
from proto.containers.logpatterns import create_matcher
from proto.errors import InvalidError, UnavailableError
from proto.ids import container_id_of
from proto.sessions.keptlogs import (
    Batch,
    FoundLine,
    LogSearch,
    Tail,
    WantedLog,
    encode_batch,
    take_batches,
)
from proto.sessions.logs import LogOptions
from worker.keptlogs.searching import Search
from worker.runtime.logs.logpaths import GAP_NOTE

START = 1_800_000_000 * 10**9
WORDS = [b"needle", b"need", b"le", b"stdout", b" P ", b"a.b", b"\xff", b"x" * 300, b"2027", b"^"]


def piece(time_ns, stream, tag, data):
    """Return a line of conmon's file."""
    stamp = rfc3339_fixed(time_ns).replace("Z", "+00:00")
    return f"{stamp} {stream} {tag} ".encode() + data + b"\n"


def write_log(directory, rng, count, offset):
    """Write lines that are split anywhere, also across files; return them."""
    lines, pieces = [], []
    for number in range(count):
        time_ns, stream = START + 10 * number + offset, rng.choice(["stdout", "stderr"])
        words = rng.choices(WORDS, [1, 9, 9, 5, 5, 2, 5, 40, 5, 2], k=rng.randrange(4))
        text = b"".join(words) + b"\0" * (rng.random() < 0.0005)
        lines.append((time_ns, stream, text + b"\n"))
        while text and rng.random() < 0.3:
            cut = rng.randint(1, len(text))
            pieces.append(piece(time_ns, stream, "P", text[:cut]))
            text = text[cut:]
        pieces.append(piece(time_ns, stream, "F", text))
    directory.mkdir(parents=True)
    cut = rng.randrange(len(pieces))
    (directory / "log.1").write_bytes(b"".join(pieces[:cut]))
    (directory / "log").write_bytes(b"".join(pieces[cut:]))
    return lines


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """One task has a container, and the other was removed."""
    root, rng = tmp_path_factory.mktemp("node"), random.Random(1)
    lines = write_log(root / "containers" / container_id_of("live"), rng, 4000, 0)
    lines += write_log(root / "kept" / "web" / "gone.5.5", rng, 4000, 1)
    return root, sorted(lines)


def search(root, **options):
    """Return the results without their tasks."""
    tasks = [WantedLog(name, "web", START, 0) for name in ("live", "gone", "expired")]
    running = Search(root / "kept", root / "containers", LogSearch(tasks, LogOptions(**options)))
    found = [(line.time_ns, line.stream, line.data) for line in running.run()]
    assert not running.problem
    return found


@pytest.mark.parametrize(
    "pattern",
    [
        *("", "needle", "stdout", " P ", "2027", "absent", r"a\.b", "^need", "dle$", "^$", "^le$"),
        *(
            "needle|a.b",
            "(?i)NEEDLE",
            "(^le|need$)",
            "[a^]$",
            r"\^",
            r"e\s*2",
            "[^x]P",
            r"\bneed\b",
        ),
    ],
)
def test_pattern(node, pattern):
    """Splits, anchors and the text of conmon's prefix change no result."""
    root, lines = node
    matches = create_matcher(pattern)
    expected = [line for line in lines if matches(line[2])]
    assert search(root, grep=pattern) == expected
    assert search(root, grep=pattern, tail=7) == expected[-7:]
    plain = [line for line in lines if line[2].isascii()]
    assert [x for x in plain if re.search(pattern.encode(), x[2][:-1])] == [
        line for line in plain if matches(line[2])
    ]


@pytest.mark.parametrize("seed", range(8))
def test_time_stream_and_tail(node, seed):
    """Both bounds are inclusive."""
    (root, lines), rng = node, random.Random(seed)
    since, until = sorted(rng.choice(lines)[0] for _ in range(2))
    expected = [line for line in lines if since <= line[0] <= until and line[1] == "stdout"]
    options = {"since_ns": since, "until_ns": until, "stderr": False}
    assert search(root, **options) == expected
    for count in (0, 1, 500, 10**6):
        assert search(root, **options, tail=count) == expected[max(0, len(expected) - count) :]


def test_match_across_a_line_of_the_other_stream(tmp_path):
    """The line is not even ended."""
    (directory := tmp_path / "kept/web/gone.5.5").mkdir(parents=True)
    parts = [("stdout", "P", b"nee"), ("stderr", "F", b"other"), ("stdout", "P", b"dle")]
    (directory / "log").write_bytes(b"".join(piece(START, *part) for part in parts))
    assert search(tmp_path, grep="needle") == [(START, "stdout", b"needle")]


def test_hole_is_noted(tmp_path):
    """The rest of a line behind it is skipped."""
    (directory := tmp_path / "kept/web/gone.5.5").mkdir(parents=True)
    with (directory / "log").open("wb") as file:
        file.seek(1 << 20)
        file.write(b"rest\n" + piece(START, "stdout", "F", b"after"))
    if (directory / "log").stat().st_blocks > 100:
        pytest.skip("this file system has no holes")
    assert [data for _, _, data in search(tmp_path)] == [GAP_NOTE, b"after\n"]


@pytest.mark.parametrize(
    ("pattern", "reason"), [("(", "missing \\)"), ("a" * 1001, "limit"), ("\udcff", "UTF-8")]
)
def test_invalid_pattern(pattern, reason):
    """The error names the cause."""
    with pytest.raises(InvalidError, match=reason):
        create_matcher(pattern)


def test_tail_is_bounded():
    """The error names the limit."""
    with pytest.raises(InvalidError, match="32 MiB"):
        Tail(100, [FoundLine(0, 0, "stdout", bytes(1 << 20))] * 40)


def test_batches_survive_any_division():
    """A malformed one is an error."""
    batch, buffer, taken = Batch([FoundLine(1, 0, "stdout", b"a\n")]), bytearray(), []
    for byte in encode_batch(batch) * 2:
        buffer.append(byte)
        taken += take_batches(buffer)
    assert taken == [batch, batch]
    with pytest.raises(UnavailableError):
        list(take_batches(bytearray(b"\0\0\0\1x")))


def test_tail_counts_for_each_service(node):
    """One process searches them all, and its lines are in the order of time."""
    root, _ = node
    tasks = [WantedLog("live", "db", START, 0), WantedLog("gone", "web", START, 0)]
    order = LogSearch(tasks, LogOptions(tail=50), per_service=True)
    found = list(Search(root / "kept", root / "containers", order).run())
    assert sorted(line.task for line in found) == [0] * 50 + [1] * 50
    assert [line.time_ns for line in found] == sorted(line.time_ns for line in found)

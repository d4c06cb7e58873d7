"""The runner behind `make test` loses no test, no output and no failure."""

import os
import re
import sys

import pytest

from tests.run import MARKERS, ROOT, Part, lanes_of, lines_of, run


def python(name, code):
    """Return a part that runs some Python."""
    return Part(name, (sys.executable, "-c", code))


def selections(suite):
    """List each test folder of a suite with the marker expression that it is run with."""
    found = []
    for part in (part for lane in lanes_of(suite) for part in lane):
        arguments = part.command[3:]
        marker = arguments[arguments.index("-m") + 1] if "-m" in arguments else ""
        found += [(path, marker) for path in arguments if path.startswith("tests/")]
    return sorted(found)


def list_files(suite):
    """List each test file of a suite with the marker expression that it is run with."""
    return sorted(
        (file, marker)
        for path, marker in selections(suite)
        for file in ([ROOT / path] if path.endswith(".py") else (ROOT / path).rglob("test_*.py"))
    )


def list_test_files():
    """List the files of all folders but those of the longer suites and the benchmarks."""
    files = (ROOT / "tests").rglob("test_*.py")
    return sorted(f for f in files if f.relative_to(ROOT).parts[1] not in {"long", "ui"})


def test_ci_runs_every_file_once_and_all_of_make_test():
    """Also one in a folder that the runner does not name. Only long tests are left out."""
    found, files = list_files("all"), list_test_files()
    assert [file for file, _ in found if file in files] == files
    assert {marker for file, marker in found if file in files} == {"", "capability or not long"}
    assert {file for file, _ in list_files("quick")} <= {*files}
    real = [file for file, marker in list_files("quick") if marker == "capability"]
    assert [file for file in real if "mark.capability" not in file.read_text()] == []
    for suite in ("quick", "all"):
        commands = {part.command for lane in lanes_of(suite) for part in lane}
        assert ("make", "--no-print-directory", "check") in commands


@pytest.mark.parametrize("marker", MARKERS)
def test_a_marker_selects_every_file_that_has_it(marker):
    """Otherwise no suite would run the file's marked tests."""
    marked = [f for f in list_test_files() if re.search(rf"mark\.{marker}\b", f.read_text())]
    assert list_files(marker) == [(file, marker) for file in marked]


def test_lanes_that_share_parts_run_each_once(capsys):
    """Whichever lane is free takes the next."""
    parts = iter([python(f"part{i}", f"print('ran {i}')") for i in range(5)])
    assert run([parts, parts]) == 0
    output = capsys.readouterr().out
    assert [output.count(f"ran {i}\n") for i in range(5)] == [1] * 5


def test_a_failure_fails_the_run_and_later_parts_still_run(capsys):
    """Its output is repeated at the end, where it is not mixed with that of other lanes."""
    failing = python("first", "print('the reason', end=''); raise SystemExit(3)")
    assert run([[failing, python("second", "print('two')")], [python("third", "")]]) == 1
    output = capsys.readouterr().out
    assert "second     two\n" in output
    assert "first failed:\nthe reason\n" in output
    assert "third      passed" in output
    assert run([[python("third", "")]]) == 0


def test_a_part_without_progress_is_interrupted(capsys, monkeypatch):
    """Otherwise one test that hangs keeps the run from ending, and no failure is reported."""
    monkeypatch.setattr("tests.run.SILENCE_SECONDS_MAX", 0.05)
    monkeypatch.setattr("tests.run.STALL_SECONDS_MAX", 1.0)
    assert run([[python("stuck", "import time; time.sleep(60)")]]) == 1
    assert "stuck      no progress for 1 s; interrupting\n" in capsys.readouterr().out


def test_an_unfinished_line_is_shown_as_progress():
    """Pytest ends a line only after the last test of a file."""
    reading, writing = os.pipe()
    with open(reading, "rb") as pipe:  # noqa: PTH123 -- a descriptor
        lines = lines_of(pipe, silence_seconds=0.01)
        os.write(writing, b"done\ntest_a.py ..")
        assert [next(lines), next(lines)] == ["done", "test_a.py .. (running)"]
        os.write(writing, b".\n")
        os.close(writing)
        assert list(lines) == ["test_a.py ..."]

"""The program behind `make mutants`, which runs the tests of the Raft core."""

import os
import subprocess
import sys

import pytest

from tests.support.packages import ROOT


@pytest.mark.parametrize(
    ("only", "expected"),
    [
        ("quorum majority: return voters // 2 + 1 -> pass", "1 mutants, 1 found"),
        ("no such", "0 mutants"),
    ],
)
def test_the_program_tells_what_was_found(tmp_path, only, expected):
    """A mutant of the quorum fails the unit tests, in a process of its own."""
    program = [sys.executable, "tests/long/mutation/run.py", "--jobs", "1", "--seeds", "1"]
    arguments = ["--only", only, "--results", str(tmp_path / "results")]
    done = subprocess.run(
        [*program, *arguments],
        cwd=ROOT,
        # Hypothesis has settings of its own for a machine that says it runs a project's checks.
        env={**os.environ, "PYTHONHASHSEED": "0", "CI": "true"},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert expected in done.stdout

"""The tests of Raft's safety rules fail when their rule is broken."""

import re
import subprocess
import sys

from tests.support.packages import ROOT


def test_each_safety_test_detects_its_planted_mistakes():
    """A test that was weakened or removed is reported by name."""
    program = [sys.executable, "tests/long/mutation/rules.py"]
    done = subprocess.run(
        program, cwd=ROOT, capture_output=True, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert re.search(r"[1-9]\d* mistakes, 0 problems", done.stdout)

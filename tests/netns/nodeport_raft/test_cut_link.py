"""A link that is cut without a word is noticed, and found again when it heals."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import needs

pytestmark = pytest.mark.netns


def test_a_cut_link_is_noticed_and_healed():
    """In a namespace of its own whose loopback drops everything for a while.

    Without pings nobody would notice: the kernel repeats for a quarter of an hour.
    """
    needs.root()
    done = subprocess.run(
        ["unshare", "--net", sys.executable, Path(__file__).with_name("cut.py")],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr

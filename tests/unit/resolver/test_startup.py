"""The resolver's processes close what they inherit, whatever the limit of open files is."""

import subprocess
import sys

PROGRAM = """
import os
from resolver.startup import prepare_process

tried, close = [], os.closerange
os.closerange = lambda low, high: (tried.append(high - low), close(low, high))
os.dup2(1, 900)
prepare_process()
print(sum(tried) < 10, *(os.path.exists(f"/proc/self/fd/{n}") for n in (2, 900)))
"""


def test_only_open_descriptors_are_closed():
    """Trying a million numbers took longer on a slow node than the daemon waits."""
    said = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True)
    assert said.split() == ["True", "True", "False"]

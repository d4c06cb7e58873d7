"""Runs the tests of `inside/` once for each runtime and cgroup layout that this machine can have.

Real containers need mounts, so those tests run in a pytest of their own, in new mount, network
and PID namespaces: their mounts vanish with it, all their processes are killed with its first
one, and what they change of the cgroup mounts (crun 1.8 refuses versions 1 and 2 together) is
seen by nobody else. What stays shared are the cgroups themselves, which the tests remove.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.repetitions import choose_cases

pytestmark = [pytest.mark.integration, pytest.mark.long]

INSIDE = Path(__file__).parent / "inside"
PROJECT = Path(__file__).parents[3]
SECONDS_MAX = 1_200

# What to do with the machine's cgroup mounts, in the new mount namespace only.
LAYOUTS = {
    "as-it-is": ":",
    "version-1": "umount /sys/fs/cgroup/unified",
    "version-2": "umount -l /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup",
}

# Kills in steps that do not call the runtime: crun stands for both. One of them, "config", stays.
SAME_KILLS = (
    "test_killed_in_a_swap or (test_killed_in_creation_then and "
    "(directory or mount or volume or content or binds or files))"
)


def is_hybrid() -> bool:
    """Whether this machine has both versions mounted."""
    return Path("/sys/fs/cgroup/unified").is_dir()


def reason_to_skip(runtime: str) -> str:
    """Why this runtime cannot be tried here, or nothing."""
    if os.geteuid() != 0:
        return "needs root"
    for program in (runtime, "conmon", "unshare", "busybox"):
        if shutil.which(program) is None:
            return f"needs {program}"
    return ""


@pytest.mark.parametrize(
    ("runtime", "layout"),
    [
        # crun refuses a hybrid layout, and only that layout can be reduced to either version.
        ("crun", "version-1" if is_hybrid() else "as-it-is"),
        pytest.param("runc", "as-it-is", marks=pytest.mark.repeated),
        *([pytest.param("runc", "version-2", marks=pytest.mark.repeated)] if is_hybrid() else []),
    ],
)
def test_containers(runtime: str, layout: str, tmp_path: Path):
    """Every promise of the runtime holds, with this program and on this layout of cgroups."""
    reason = reason_to_skip(runtime)
    if reason:
        pytest.skip(reason)
    names = [""]
    if layout == "version-2":
        # It is tried for what differs: limits, paths and mounts.
        names = ["test_content.py", "test_life.py"]
    elif runtime == "runc":
        # What becomes of output does not depend on the runtime, and is tried with crun.
        same = {"test_output.py", "test_logservers.py"}
        names = sorted(path.name for path in INSIDE.glob("test_*.py") if path.name not in same)
    selection = choose_cases(f"not ({SAME_KILLS})", "") if runtime == "runc" else ""
    command = [
        sys.executable, "-m", "pytest", "-q", "-x", "-p", "no:cacheprovider", "-k", selection,
        "--basetemp", str(tmp_path / "inside"), *(str(INSIDE / name) for name in names),
    ]  # fmt: skip
    script = f'{LAYOUTS[layout]} && exec "$@"'
    finished = subprocess.run(
        [
            "unshare",
            "--mount",
            "--net",
            "--pid",
            "--fork",
            "--kill-child",
            "--mount-proc",
            "--propagation",
            "private",
            "sh",
            "-c",
            script,
            "sh",
            *command,
        ],
        cwd=PROJECT,
        env=os.environ | {"SWARM_TEST_RUNTIME": runtime},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=SECONDS_MAX,
        check=False,
    )
    output = finished.stdout.decode(errors="replace")
    assert finished.returncode == 0, output
    assert " passed" in output, output

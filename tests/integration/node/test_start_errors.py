"""A daemon that cannot start says why and what to do, without a traceback."""

import shlex
import sys

import pytest

START = "swarmd --state-dir /run/s --run-dir /run/r"


def python(preparation):
    """Return a command that starts the daemon after some Python statements."""
    program = f"import os, sys; {preparation}; from node.start import main; main()"
    return f"{sys.executable} -c {shlex.quote(program)} --state-dir /run/s --run-dir /run/r"


CASES = {
    f"PATH=/nowhere {sys.prefix}/bin/{START}": (
        "apt-get install conmon",
        "crun or runc is not installed",
        "apt-get install skopeo",
    ),
    python("sys.modules['msgspec'] = None"): ("module msgspec", "pipx reinstall"),
    python("sys.modules['_ctypes'] = None"): ("lacks the module _ctypes", "distribution's python3"),
    python("import fcntl; del fcntl.flock, fcntl.lockf"): ("is missing in the Python",),
    python("sys.platform = 'darwin'"): ("requires Linux",),
    python("import node.main; os.setuid(1000)"): ("start swarmd as root",),
    f"mkdir /run/ro; mount -t tmpfs -o ro tmpfs /run/ro; {START} --state-dir /run/ro/s": (
        "/run/ro/s: Read-only file system; mount it read-write",
    ),
    f"touch /run/file; {START} --run-dir /run/file": ("/run/file: File exists; move that file",),
    f"{START} -H unix:///run/{'x' * 120}": ("path too long; choose another path with --host",),
    f"{START} -H unix:///run/r": ("/run/r exists and is not a socket",),
}


@pytest.mark.parametrize("command", CASES, ids=[texts[0] for texts in CASES.values()])
def test_failed_start_names_cause_and_remedy(bare_node, command):
    """The exit code is 1."""
    done = bare_node.host.exec("sh", "-c", command, check=False)
    assert done.returncode == 1, done.stderr
    assert "Traceback" not in done.stderr
    for text in CASES[command]:
        assert text in done.stderr

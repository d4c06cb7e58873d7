"""The resolver's processes close what they inherit, whatever the limit of open files is."""

import socket
import subprocess
import sys

from resolver import requests
from tests.support.packages import ROOT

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


def test_resolver_imports_nothing_once_it_has_dropped_its_rights(tmp_path):
    """Python may be installed where only root can read it."""
    script = (
        "import os, sys, resolver.process as process; os.geteuid = lambda: 0\n"
        "os.setgroups = os.setresgid = lambda *_: None\n"
        "os.setresuid = lambda *_: sys.meta_path.clear()\n"
        "process.main()"
    )
    own, theirs = socket.socketpair()
    with own, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "socket"))
        with theirs:
            command = [sys.executable, "-S", "-c", script]
            process = subprocess.Popen(command, stdin=listener, stdout=theirs, cwd=ROOT)
        with process:
            own.sendall(requests.encode(requests.HELLO))
            answer = own.recv(1)
            process.kill()
    assert answer == b"\n"

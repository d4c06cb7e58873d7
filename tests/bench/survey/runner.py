"""Runs steps beside a lab, and measures their wall time and the CPU time of client and daemons."""

import contextlib
import ctypes
import http.client
import os
import re
import signal
import socket
import string
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import NamedTuple

from tests.integration.registry.site import Client

STEP_SECONDS_MAX = 120
REQUEST_ROUNDS = 3
"""The fastest counts, since the daemon imports a route's code at the first request."""


class StepError(Exception):
    """A step has not had its expected result."""


class Cost(NamedTuple):
    """Seconds. `daemons` is the CPU time of all daemons, and of their children that have ended."""

    wall: float
    client: float
    daemons: float

    @property
    def cpu(self):
        return self.client + self.daemons


def read_cpu_seconds(pid):
    clock = ctypes.c_int()
    error = ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock))
    assert not error, os.strerror(error)
    children = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]
    return time.clock_gettime(clock.value) + sum(map(int, children)) / os.sysconf("SC_CLK_TCK")


class Runner:
    """Has the variables and the working directory of the steps."""

    def __init__(self, site, top, variables):
        self.site, self.top, self.folder = site, top, top
        hosts = [site.cluster.host(host.name) for host in site.cluster.lab.state.hosts]
        self._pids = [host.daemon.pid for host in hosts]
        self.variables = variables | {host.name: f"unix://{host.socket}" for host in hosts}
        self.variables |= {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOME": str(top),
            "LC_ALL": "C.UTF-8",
            "DOCKER_HOST": self.variables["m1"],
        }

    def run(self, step):
        """Return the cost of a step; None for one that only prepares others."""
        if step.is_request:
            rounds = REQUEST_ROUNDS if step.text.startswith("GET") else 1
            return min(self._measure(self._request, step) for _ in range(rounds))
        if step.is_timed:
            return self._measure(self._command, step)
        if step.text.startswith("cd "):
            self.folder = self.top / step.text.removeprefix("cd ")
        elif found := re.fullmatch(r"(\w+) := (.*)", step.text):
            self.variables[found[1]] = self.shell(found[2])[0].strip()
        else:
            self.shell(step.text.removeprefix("+ "))
        return None

    def _measure(self, run, step):
        before, began = sum(map(read_cpu_seconds, self._pids)), time.monotonic()
        client = run(step)
        wall = time.monotonic() - began
        return Cost(wall, client, sum(map(read_cpu_seconds, self._pids)) - before)

    def _command(self, step):
        return self.shell(step.text, step.find_note("exit").split() or ["0"])[1]

    def shell(self, line, codes=("0",)):
        """Return a line's output and CPU time. Its network is the lab's, which has no way out."""
        with tempfile.TemporaryFile("w+", errors="replace") as output:
            with tempfile.TemporaryFile("w+", errors="replace") as errors:
                process = subprocess.Popen(
                    self.site.cluster.lab.switch().enter(["bash", "--norc", "-euc", line]),
                    cwd=self.folder,
                    env=self.variables,
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=errors,
                    start_new_session=True,
                )
                timer = threading.Timer(STEP_SECONDS_MAX, os.killpg, (process.pid, signal.SIGKILL))
                timer.start()
                try:
                    _, status, usage = os.wait4(process.pid, 0)
                finally:
                    timer.cancel()
                process.returncode = os.waitstatus_to_exitcode(status)
                output.seek(0)
                errors.seek(0)
                text, said = output.read(), errors.read()
            if str(process.returncode) not in codes:
                raise StepError(f"exit code {process.returncode}: {text[-300:]}{said[-600:]}")
            return text, usage.ru_utime + usage.ru_stime

    def _request(self, step):
        try:
            method, path, *files = string.Template(step.text).substitute(self.variables).split()
        except KeyError as error:
            raise StepError(f"an earlier step has not set {error}") from error
        body = (self.folder / files[0]).read_bytes() if files else None
        headers, last = {"Content-Type": "application/json"}, step.find_note("until").encode()
        with contextlib.closing(http.client.HTTPConnection("swarm")) as connection:
            if step.find_note("as"):
                client = Client(self.site, "m1", f"Bearer {self.variables['token']}")
                connection.sock, headers = client.connect(), headers | client.headers()
            else:
                connection.sock = socket.socket(socket.AF_UNIX)
                connection.sock.settimeout(STEP_SECONDS_MAX)
                connection.sock.connect(str(self.site.cluster.host("m1").socket))
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            if response.status >= http.HTTPStatus.MULTIPLE_CHOICES:
                raise StepError(f"status {response.status}: {response.read()[:600]}")
            if not last:
                response.read()
            elif not any(re.search(last, line) for line in response):
                raise StepError(f"the stream has ended without {last}")
        return 0.0

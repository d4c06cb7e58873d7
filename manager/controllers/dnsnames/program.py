"""The DNS child process: it reads one job from its input, and reports on its output."""

from __future__ import annotations

import os
import sys
import threading

import msgspec

from manager.controllers.childtls import configure_trust
from manager.controllers.dnsnames.jobs import do_job
from manager.controllers.dnsnames.messages import Job


def _end_with_input() -> None:
    """A daemon that has died is no leader any more, so its changes must stop."""
    os.read(sys.stdin.fileno(), 1)
    os._exit(1)


def main() -> None:
    """Do the job."""
    job = msgspec.json.decode(sys.stdin.buffer.readline(), type=Job)
    threading.Thread(target=_end_with_input, daemon=True).start()
    configure_trust()
    output, sys.stdout = sys.stdout.buffer, sys.stderr  # Some providers print.
    output.write(msgspec.json.encode(do_job(job)) + b"\n")
    output.flush()

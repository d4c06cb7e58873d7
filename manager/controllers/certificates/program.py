"""The ACME child process: it reads one job from its input, and reports on its output.

It kills its process group when its input ends, that is, when the daemon is done with it or has
died. It removes no DNS record then, since the next leader resumes the order and needs the record.
"""

from __future__ import annotations

import os
import queue
import signal
import sys
import threading

import msgspec

from manager.controllers.certificates.acmeclient import do_job
from manager.controllers.certificates.messages import Job, Message, Ordered
from manager.controllers.childtls import configure_trust


def _read_input(lines: queue.SimpleQueue[bytes]) -> None:
    with open(sys.stdin.fileno(), "rb", closefd=False) as source:
        for line in source:
            lines.put(line)
    os.killpg(os.getpid(), signal.SIGKILL)


def main() -> None:
    """Do the job."""
    lines: queue.SimpleQueue[bytes] = queue.SimpleQueue()
    threading.Thread(target=_read_input, args=(lines,), daemon=True).start()
    job = msgspec.json.decode(lines.get(), type=Job)
    configure_trust(job.settings.ca_pem)

    def report(message: Message) -> None:
        sys.stdout.buffer.write(msgspec.json.encode(message) + b"\n")
        sys.stdout.buffer.flush()
        if isinstance(message, Ordered):
            lines.get()

    report(do_job(job, report))

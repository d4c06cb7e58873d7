"""The ACME child process: it reads one job from its input, and reports on its output.

It kills its process group when its input ends, that is, when the daemon is done with it or has
died. It removes no DNS record then, since the next leader resumes the order and needs the record.
"""

from __future__ import annotations

import os
import queue
import signal
import ssl
import sys
import threading

import msgspec

from manager.controllers.certificates.acmeclient import do_job
from manager.controllers.certificates.messages import Job, Message, Ordered
from proto.system import linux


def _read_input(lines: queue.SimpleQueue[bytes]) -> None:
    with open(sys.stdin.fileno(), "rb", closefd=False) as source:
        for line in source:
            lines.put(line)
    os.killpg(os.getpid(), signal.SIGKILL)


def _trust(ca_pem: str) -> None:
    """Have `requests` use the given CAs or the machine's, instead of its own list."""
    paths = ssl.get_default_verify_paths()
    path = paths.cafile or paths.capath
    if ca_pem:
        descriptor = linux.memfd_create("ca")
        os.write(descriptor, ca_pem.encode())
        path = f"/proc/self/fd/{descriptor}"
    if path:
        os.environ["REQUESTS_CA_BUNDLE"] = path


def main() -> None:
    """Do the job."""
    lines: queue.SimpleQueue[bytes] = queue.SimpleQueue()
    threading.Thread(target=_read_input, args=(lines,), daemon=True).start()
    job = msgspec.json.decode(lines.get(), type=Job)
    _trust(job.settings.ca_pem)

    def report(message: Message) -> None:
        sys.stdout.buffer.write(msgspec.json.encode(message) + b"\n")
        sys.stdout.buffer.flush()
        if isinstance(message, Ordered):
            lines.get()

    report(do_job(job, report))

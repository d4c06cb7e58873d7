"""The process: a job on standard input, the log on standard error, and the outcome on output."""

from __future__ import annotations

import os
import sys
from http import HTTPStatus
from pathlib import Path

import msgspec

from cli.errors import DaemonError, UnreachableError
from cli.program import Console
from node.git.deploy import deploy_commit
from node.git.loading import Notes
from node.git.removal import remove_stack
from node.git.review import review_commit
from proto.access.collections import COLLECTION_PARAMETER
from proto.deployments.gitwire import CommitJob, JobOutcome
from proto.errors import SwarmError, reason_of


def _is_temporary(error: BaseException | None) -> bool:
    """Tell whether an error, or one of its causes, is that the daemon or the leader is away."""
    if error is None:
        return False
    is_away = isinstance(error, DaemonError) and error.status == HTTPStatus.SERVICE_UNAVAILABLE
    return is_away or isinstance(error, UnreachableError) or _is_temporary(error.__cause__)


def _find_harms(error: BaseException | None) -> dict[str, str]:
    """Return the consequences that an error, or one of its causes, names."""
    if not isinstance(error, DaemonError):
        return {} if error is None else _find_harms(error.__cause__)
    found = dict[str, list[str]]()
    for row in error.consequences:
        found.setdefault(row["Harm"], []).append(row["Message"])
    return {harm: "\n".join(messages) for harm, messages in found.items()}


def main() -> None:
    """Carry out one job; without one, the leader has given up before it had a checkout."""
    if not (data := sys.stdin.buffer.read()):
        return
    job, output = msgspec.json.decode(data, type=CommitJob), sys.stdout.buffer
    sys.stdout = sys.stderr
    socket = Path(job.socket)
    os.chdir(socket.parent)  # The whole path may be too long for a socket's address.
    console = Console.at(f"unix://{socket.name}")
    console.engine.common_query = {COLLECTION_PARAMETER: job.collection}
    notes = Notes()
    try:
        if job.review:
            outcome = review_commit(console, job)
        elif job.root:
            outcome = JobOutcome(unchanged=deploy_commit(console, job, notes=notes))
        else:
            remove_stack(console, job.stack)
            outcome = JobOutcome()
    except (SwarmError, OSError) as error:
        text = reason_of(error).replace("Error response from daemon: ", "")
        text = text.encode(errors="replace").decode()
        outcome = JobOutcome(
            error=text, is_temporary=_is_temporary(error), harms=_find_harms(error)
        )
    warnings, files, mounts = (
        tuple(text.encode(errors="replace").decode() for text in texts)
        for texts in (notes.warnings, notes.files, notes.mounts)
    )
    outcome = msgspec.structs.replace(outcome, warnings=warnings, files=files, mounts=mounts)
    output.write(msgspec.json.encode(outcome))
    output.flush()
    sys.stderr.flush()
    os._exit(0)  # As the program swarm does, to save Python's shutdown.

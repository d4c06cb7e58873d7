"""Lists processes by ps(1), for `docker top`."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from pathlib import Path

from proto.errors import InvalidError, RuntimeFailedError
from worker.runtime import conmon
from worker.runtime.linux import spawn
from worker.runtime.mounts import memoryfiles

_OUTPUT_BYTES_MAX = 1 << 22
_PID = "PID"


async def listed_processes(
    pids: Collection[int], options: Sequence[str], directory: str = ""
) -> tuple[list[str], list[list[str]]]:
    """Return the titles and the rows that ps(1) prints for some processes.

    Args:
        pids: the processes.
        options: those of ps; the output has to have a column `PID`.
        directory: that of their container, whose secret variables are hidden.

    Raises:
        InvalidError: ps refuses the options, or shows no PIDs.
        RuntimeFailedError: the node has no ps.
    """
    values = memoryfiles.read_secret_values(Path(directory)) if directory else None
    try:
        done = await spawn.run(
            ["ps", *options],
            environment=conmon.environment(),
            output_bytes_max=_OUTPUT_BYTES_MAX,
        )
    except FileNotFoundError as error:
        raise RuntimeFailedError(
            "ps is not installed on the node, so processes cannot be listed (apt-get install "
            "procps)"
        ) from error
    lines = done.output.decode(errors="replace").splitlines()
    if done.code or not lines:
        raise InvalidError(f"error running ps: {' '.join(lines[:3]) or done.code}")
    titles = lines[0].split()
    if _PID not in titles:
        raise InvalidError("Couldn't find PID field in ps output")
    column = titles.index(_PID)
    rows = [line.split(None, len(titles) - 1) for line in lines[1:]]
    wanted = set(map(str, pids))
    rows = [row for row in rows if len(row) > column and row[column] in wanted]
    if values is not None:
        rows = [[*row[:-1], values.redact_listing(row[-1])] for row in rows]
    return titles, rows

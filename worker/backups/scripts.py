"""Runs the scripts of `proto.databases` in a task."""

from __future__ import annotations

import asyncio
import contextlib

from proto.databases.passwords import SET_PASSWORD, encode_input
from proto.databases.upgrades import choose_error
from proto.errors import RuntimeFailedError
from proto.ids import ContainerID, container_id_of
from proto.system.waiting import cancel_tasks
from worker.backups.messages import SetPassword
from worker.backups.restic import ErrorLines
from worker.backups.session import Host
from worker.runtime.api import ExecCommand

_OUTPUT_BYTES_MAX = 64 << 20
_PIECE_BYTES = 1 << 16


async def run_script(
    host: Host, container: ContainerID, script: str, *arguments: str, data: bytes = b""
) -> str:
    """Run a script with `data` as its input, and return its output.

    Raises:
        RuntimeFailedError: it has failed; the message is its first error.
    """
    argv, errors, output = ("sh", "-c", script, "sh", *arguments), ErrorLines(), bytearray()
    command = await host.standalone.begin_command(container, ExecCommand(argv, has_input=True))
    reading = asyncio.create_task(errors.read(command.outputs["stderr"]))
    try:
        assert command.input is not None
        with contextlib.suppress(ConnectionError):  # It has ended, and its exit code decides.
            command.input.write(data)
            await command.input.drain()
        command.input.close()
        while piece := await command.outputs["stdout"].read(_PIECE_BYTES):
            output += piece
            if len(output) > _OUTPUT_BYTES_MAX:
                raise RuntimeFailedError("the database has too many tables")
        code = await command.wait()
        await reading
    finally:
        reading.cancel()
        command.close()
        await asyncio.shield(asyncio.gather(command.kill(), cancel_tasks([reading])))
    if code:
        raise RuntimeFailedError(choose_error(errors.lines or [f"it has exited with {code}"]))
    return output.decode(errors="replace")


async def set_password(host: Host, order: SetPassword) -> None:
    """Change the password of the superuser in a task's database."""
    data, container = encode_input(order.password, order.former), container_id_of(order.task_id)
    await run_script(host, container, SET_PASSWORD, str(order.wait_seconds), data=data)

"""The commands that a node remembers."""

import pytest

from engine.http.terminals.commands import COMMANDS_MAX, CommandRecord, Commands
from proto.errors import ConflictError, NotFoundError, ResourceExhaustedError, RuntimeFailedError
from worker.runtime.api import ExecCommand

TRUE = ExecCommand(("true",))


def test_the_oldest_command_that_does_not_run_is_forgotten():
    """A client that creates commands without end does not fill the memory."""
    commands = Commands()
    running = CommandRecord("running", "c1", TRUE)
    running.claim()
    commands.add(running)
    for number in range(COMMANDS_MAX):
        commands.add(CommandRecord(f"e{number}", "c1", TRUE))
    assert commands.get("running") is running
    assert commands.get("e1").id == "e1"
    with pytest.raises(NotFoundError, match="No such exec instance: e0"):
        commands.get("e0")
    for number in range(1, COMMANDS_MAX):
        commands.get(f"e{number}").claim()
    with pytest.raises(ResourceExhaustedError, match="are already running"):
        commands.add(CommandRecord("more", "c1", TRUE))


@pytest.mark.parametrize(
    ("reason", "code"),
    [
        ('exec: "x": executable file not found in $PATH', 127),
        ('exec: "/x": stat /x: no such file or directory', 127),
        ('exec: "/etc": permission denied', 126),
    ],
)
async def test_what_cannot_begin_has_the_exit_code_of_a_shell(reason, code):
    """And it cannot be started again."""
    record = CommandRecord("e1", "c1", TRUE)
    record.claim()

    async def begin(_container_id, _command):
        raise RuntimeFailedError(reason)

    with pytest.raises(RuntimeFailedError):
        await record.begin(begin)
    assert (record.exit_code, record.is_running) == (code, False)
    with pytest.raises(ConflictError, match="has already run"):
        record.claim()

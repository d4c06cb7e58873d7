"""The commands that a node remembers."""

import pytest

from engine.http.terminals.commands import (
    ACCOUNT_COMMANDS_MAX,
    COMMANDS_MAX,
    CommandRecord,
    Commands,
)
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


def test_one_account_neither_displaces_nor_blocks_the_commands_of_another():
    """Detached commands need no connection, so they have a limit of their own."""
    commands = Commands()

    def add(name, account_id):
        record = CommandRecord(name, "c1", TRUE)
        record.account_id = account_id
        commands.add(record)
        return record

    first = add("first", "ann")
    for number in range(COMMANDS_MAX):
        add(f"idle{number}", "bob")
    assert commands.get("first") is first
    for number in range(ACCOUNT_COMMANDS_MAX):
        add(f"running{number}", "bob").claim()
    with pytest.raises(ResourceExhaustedError, match="are already running"):
        add("more", "bob")
    assert add("second", "ann") is commands.get("second")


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

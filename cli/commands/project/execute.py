"""The command `swarm exec`."""

from __future__ import annotations

import contextlib
import os
import sys
import threading
from functools import partial
from typing import Any

from cli.commands import habits
from cli.commands.nodeflag import NODE, with_node
from cli.commands.project.locating import FILE, NAME
from cli.commands.project.targets import INDEX, find_container
from cli.connection.http import CHUNK_BYTES
from cli.connection.transport import DuplexStream, Engine, quoted
from cli.errors import CommandError, UnreachableError
from cli.output import terminal
from cli.output.logstream import FrameReader
from cli.parsing import values
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from proto.errors import SwarmError

_LOST = "lost the connection to the command; it may still be running"


def _execute(console: Console, flags: Flags, arguments: list[str]) -> None:
    reference, *command = arguments
    if command[0] == "--":
        del command[0]
    if not command:
        raise CommandError(f"no command specified: swarm exec {reference} COMMAND")
    if NODE.name in flags and flags.has_any(NAME.name, FILE.name, "index"):
        raise CommandError("--node is for a container, not for a service of a project")
    if flags.is_on("no-tty"):
        flags = Flags({"interactive": True, **flags, "tty": False})
    is_detached = flags.is_on("detach")
    has_terminal, has_input = (False, False) if is_detached else choose_streams(console, flags)
    files = [variable for path in flags.many("env-file") for variable in values.read_env_file(path)]
    asked = {
        "Cmd": command,
        "Env": values.merged_environment(files, flags.many("env")),
        "User": flags.text("user"),
        "WorkingDir": flags.text("workdir"),
        "Privileged": flags.is_on("privileged"),
        "DetachKeys": flags.text("detach-keys"),
        "AttachStdin": has_input,
        "AttachStdout": not is_detached,
        "AttachStderr": not is_detached,
        "Tty": has_terminal,
    }
    if has_terminal:
        asked["ConsoleSize"] = terminal.size()
    container = (
        quoted(reference) if NODE.name in flags else find_container(console, flags, reference)
    )
    path = f"/exec/{console.engine.post(f'/containers/{container}/exec', asked)['Id']}"
    start = {"Detach": is_detached, "Tty": has_terminal}
    if is_detached:
        console.engine.post(f"{path}/start", start)
        return
    resize = partial(_resize, console.again().engine, path)
    with (
        console.engine.duplex(f"{path}/start", start) as stream,
        terminal.passed_on(resize) if has_terminal else contextlib.nullcontext(),
    ):
        if has_input:
            threading.Thread(target=_send_input, args=(stream,), daemon=True).start()
        if has_terminal:
            _copy(stream)
        else:
            _split(stream)
    try:
        ended = console.engine.get(f"{path}/json")
    except UnreachableError as error:
        raise CommandError(f"{_LOST}\n{error.message}") from error
    _finish(ended, has_terminal=has_terminal)


def choose_streams(console: Console, flags: Flags) -> tuple[bool, bool]:
    """Return whether the command gets a terminal, and whether it gets the input.

    Without the flags it gets a terminal if the user has one, and an input that nobody types.
    """
    is_typed = terminal.is_input_terminal()
    has_terminal = bool(flags.get("tty", is_typed and console.is_terminal))
    has_input = bool(flags.get("interactive", has_terminal or not is_typed))
    if has_terminal and not is_typed:
        raise CommandError("the input device is not a TTY")
    return has_terminal, has_input


def _send_input(stream: DuplexStream) -> None:
    """Send the input to its end, or until the command has ended."""
    with contextlib.suppress(OSError):
        while data := os.read(terminal.STDIN, CHUNK_BYTES):
            stream.write(data)
        stream.end()


def _resize(engine: Engine, path: str) -> None:
    rows, columns = terminal.size()
    # If the command has ended, or cannot be reached, the stream ends as well.
    with contextlib.suppress(SwarmError):
        engine.post(f"{path}/resize", query={"h": str(rows), "w": str(columns)})


def _copy(stream: DuplexStream) -> None:
    while data := stream.read():
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()


def _split(stream: DuplexStream) -> None:
    reader = FrameReader()
    while data := stream.read():
        for is_error, message in reader.feed(data):
            output = sys.stderr.buffer if is_error else sys.stdout.buffer
            output.write(message)
            output.flush()


def _finish(ended: Any, *, has_terminal: bool) -> None:
    if ended["Running"]:
        if has_terminal:
            return  # The user has pressed the keys to leave it.
        raise CommandError(_LOST)
    if ended["ExitCode"]:
        raise CommandError("", ended["ExitCode"])


EXEC = with_node(
    Spec(
        _execute,
        (
            Flag("detach", "", "Detached mode: run command in the background", "d"),
            Flag("detach-keys", "string", "Override the key sequence for detaching a container"),
            Flag("env", "list", "Set environment variables", "e", values.environment, many=True),
            Flag("env-file", "list", "Read in a file of environment variables", many=True),
            Flag(
                "interactive",
                "",
                "Keep STDIN open (default: true with a TTY, or if STDIN is not a terminal)",
                "i",
            ),
            *(NAME, FILE),
            INDEX,
            Flag("no-tty", "", "Allocate no pseudo-TTY", "T"),
            Flag("privileged", "", "Give extended privileges to the command"),
            Flag("tty", "", "Allocate a pseudo-TTY (default: true when run from a terminal)", "t"),
            Flag("user", "string", 'Username or UID (format: "<name|uid>[:<group|gid>]")', "u"),
            Flag("workdir", "string", "Working directory inside the container", "w"),
        ),
        "[OPTIONS] SERVICE[.SLOT]|TASK|CONTAINER COMMAND [ARG...]",
        least=2,
        most=None,
        interspersed=False,
        habits=habits.EXEC,
    )
)

"""The commands `swarm info`, `swarm version` and `swarm system dial-stdio`."""

from __future__ import annotations

import contextlib
import os
import socket
import sys

from cli.commands import common
from cli.connection.http import CHUNK_BYTES
from cli.connection.transport import API_VERSION
from cli.errors import CommandError
from cli.formats.info import format_bundled, info_text, version_text
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from proto.errors import SwarmError
from proto.images.platform import architecture_of
from proto.version import built_from, list_bundled, swarm_version


def _client() -> dict[str, str]:
    return {
        "Version": swarm_version(),
        "GitCommit": built_from(),
        "ApiVersion": API_VERSION,
        "PythonVersion": ".".join(map(str, sys.version_info[:3])),
        "Os": "linux",
        "Arch": architecture_of(os.uname().machine).name,
    }


def _formatted(console: Console, data: object, form: str) -> None:
    from cli.output.views import inspect  # noqa: PLC0415 -- only with --format

    console.write(inspect([data], form if form != "json" else "{{json .}}", {}))


def _info(console: Console, flags: Flags, _arguments: list[str]) -> None:
    info = console.engine.get("/info")
    if flags.text("format"):
        _formatted(console, info | {"ClientInfo": _client()}, flags.text("format"))
        return
    console.write(info_text(_client(), info))
    for warning in info.get("Warnings") or []:
        console.warn(warning)


def _version(console: Console, flags: Flags, _arguments: list[str]) -> None:
    failure: SwarmError | None = None
    server = None
    try:
        server = console.engine.get("/version")
    except SwarmError as error:
        failure = error
    if flags.text("format"):
        client = _client() | {"Bundled": list_bundled()}
        _formatted(console, {"Client": client, "Server": server}, flags.text("format"))
    else:
        console.write(version_text(_client(), server) + format_bundled(list_bundled()))
    if failure is not None:
        raise CommandError(failure.message)


def _dial_stdio(console: Console, _flags: Flags, _arguments: list[str]) -> None:
    """Relay between the standard streams and the daemon, until the daemon closes the connection."""
    import threading  # noqa: PLC0415 -- only for this command

    connection = console.engine.dial()

    def send_input() -> None:
        # The daemon may close early; the other direction then delivers its answer or the error.
        with contextlib.suppress(OSError):
            while data := os.read(sys.stdin.fileno(), CHUNK_BYTES):
                connection.send_more(data)
        with contextlib.suppress(OSError):
            connection.shut(socket.SHUT_WR)

    threading.Thread(target=send_input, daemon=True).start()
    try:
        while data := connection.read_raw():
            sys.stdout.buffer.write(data)
            sys.stdout.buffer.flush()
    except ConnectionResetError as error:
        raise CommandError(f"lost the connection to the swarm daemon: {error}") from error
    finally:
        connection.close()


DIAL_STDIO = Spec(_dial_stdio)
_FORMAT = Flag("format", "string", common.FORMAT_HELP, "f")
INFO = Spec(_info, (_FORMAT,), "[OPTIONS]")
VERSION = Spec(_version, (_FORMAT,), "[OPTIONS]")

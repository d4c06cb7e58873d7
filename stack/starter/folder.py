"""A project's files, and the lines that the Dockerfiles of all languages share. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection
from typing import NamedTuple

from proto.errors import InvalidError

STATIC_IMAGE, STATIC_ROOT = "nginx:alpine", "/usr/share/nginx/html"
_FROM = re.compile(
    r"^[ \t]*FROM[ \t]+(?:--\S+[ \t]+)*(\S+)(?:[ \t]+AS[ \t]+(\S+))?", re.IGNORECASE | re.MULTILINE
)
_EXPOSE = re.compile(r"^[ \t]*EXPOSE[ \t]+(.*)", re.IGNORECASE | re.MULTILINE)
_ASSIGNMENT = re.compile(
    r"""(?:\b(?:ENV|ARG)[ \t]+(\w+)[ \t]+|\b(\w+)=)["']?(\d{1,5})\b""", re.IGNORECASE
)
_PORT = re.compile(r"(?:(\d{1,5})|\$\{?(\w+)(?::-(\d{1,5}))?\}?)(?:/tcp)?", re.IGNORECASE)
_PROCFILE = re.compile(r"^web:[ \t]*(\S.*?)\s*$", re.MULTILINE)


class UnclearStartError(InvalidError):
    """No file says how the application starts."""

    def __init__(self) -> None:
        """Say where to put the command."""
        super().__init__(
            "cannot tell how the application starts: add a file Procfile with the line "
            "`web: COMMAND`, whose server listens on $PORT"
        )


class Folder(NamedTuple):
    """A project.

    Attributes:
        names: the entries of its top folder.
        read: returns the text at a relative path; "" if there is no such file.
        arguments: the names of the variables that its build gets.
        command: the start command that a user has given.
    """

    names: Collection[str]
    read: Callable[[str], str]
    arguments: Collection[str] = ()
    command: str = ""

    def find_command(self) -> str:
        """Return the start command of the user or of a `Procfile`; "" if there is none."""
        found = _PROCFILE.search(self.read("Procfile"))
        return self.command or (found[1] if found else "")

    def copy_source(self, image: str) -> list[str]:
        """Return the first lines of a Dockerfile."""
        arguments = (f"ARG {name}" for name in sorted(self.arguments))
        return [f"FROM {image}", "WORKDIR /app", "COPY . .", *arguments]


def list_exposed_ports(dockerfile: str) -> list[str]:
    """Return the TCP ports of a Dockerfile's image, those of its last `EXPOSE` first."""
    stages = list(_FROM.finditer(dockerfile))
    names = {stage[2].lower() for stage in stages[:-1] if stage[2]}
    start = stages[-1].start() if stages and stages[-1][1].lower() not in names else 0
    values = {first or second: value for first, second, value in _ASSIGNMENT.findall(dockerfile)}
    lines = reversed(_EXPOSE.findall(dockerfile[start:]))
    found = (_PORT.fullmatch(word.strip("\"'")) for line in lines for word in line.split())
    ports = (port[1] or values.get(port[2]) or port[3] for port in found if port)
    return list(filter(None, ports))


def format_command(command: str) -> str:
    """Return a `CMD`. A single program replaces the shell, so that it gets the stop signal."""
    is_simple = not re.search(r"[;&|\n]|^\w+=", command)
    return f"CMD {json.dumps(['sh', '-c', f'exec {command}' if is_simple else command])}"

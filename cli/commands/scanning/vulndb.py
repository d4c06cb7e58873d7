"""`swarm vulndb`: the database of advisories."""

from __future__ import annotations

import contextlib
import json
import os
import stat
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import IO, Any

from cli.commands.scanning import output
from cli.commands.scanning.output import Json
from cli.connection.transport import encoded
from cli.errors import CommandError
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from gotext.durations import human_duration
from gotext.units import human_size
from proto.images.scanning import SCANS_PATH
from proto.parsing.units.durations import parse_seconds
from proto.text import system_reason, well_formed

_PATH = f"{SCANS_PATH}/database"
_DEFAULT = "default"


class _Joined:
    """Reads several files as one."""

    def __init__(self, files: Sequence[IO[bytes]]) -> None:
        self._files = list(files)

    def read(self, size: int) -> bytes:
        while self._files:
            if data := self._files[0].read(size):
                return data
            del self._files[0]
        return b""

    read1 = read


def _post(console: Console, route: str, pairs: list[tuple[str, str]], upload: Any = None) -> Any:
    more = "".join(f"&{encoded({name: value})}" for name, value in pairs)
    parts = console.engine.stream("POST", f"{_PATH}/{route}", {}, upload=upload, more_query=more)
    return json.loads(b"".join(parts))


def _upload(console: Console, names: Sequence[str]) -> Any:
    with contextlib.ExitStack() as stack:
        files: list[IO[bytes]] = []
        pairs = []
        for number, name in enumerate(names, 1):
            try:
                file = (
                    sys.stdin.buffer if name == "-" else stack.enter_context(Path(name).open("rb"))
                )
            except OSError as error:
                raise CommandError(f"cannot read {name}: {system_reason(error)}") from error
            files.append(file)
            pairs.append(("name", "the standard input" if name == "-" else well_formed(name)))
            found = os.fstat(file.fileno())
            if stat.S_ISREG(found.st_mode):
                pairs.append(("size", str(found.st_size - file.tell())))
            elif number < len(names):
                raise CommandError(f"{name} is not a regular file, so it must be the last --file")
        return _post(console, "upload", pairs, _Joined(files))


def _update(console: Console, flags: Flags, _arguments: list[str]) -> None:
    if "file" in flags and "url" in flags:
        raise CommandError("specify only one of --file and --url")
    before = console.engine.get(_PATH)
    if "file" in flags:
        after = _upload(console, flags.many("file"))
    else:
        after = _post(console, "download", [("url", url) for url in flags.many("url")])
    console.line(f"Imported {after['Advisories']} advisories for {', '.join(after['Ecosystems'])}")
    if lost := [name for name in before["Ecosystems"] if name not in after["Ecosystems"]]:
        console.warn(
            f"WARNING: no longer covered: {', '.join(lost)}. An update replaces all advisories: "
            "give all archives to one command."
        )
    if malformed := after.get("Malformed"):
        console.warn(
            f"WARNING: malformed advisories: {malformed}. Scans report their packages as not "
            "covered."
        )
    output.warn_of_database(console, after)


def _write_status(console: Console, database: Json) -> None:
    console.line(output.age_line(database))
    if database["Advisories"]:
        console.line(f"Newest advisory: {database['NewestAdvisoryAt'] or 'not dated'}")
        console.line(f"Size: {human_size(database['Size'], 3)}")
        console.line("Ecosystems:")
    for name, count in database["Ecosystems"].items():
        age = database.get("EcosystemAgeSeconds", {}).get(name.partition(":")[0])
        shown = "" if age is None else f", {human_duration(age).lower()} old"
        console.line(f" {name}: {count}{shown}")
    if malformed := database.get("Malformed"):
        console.line(f"Malformed advisories: {malformed}")
    if seconds := database["IntervalSeconds"]:
        interval = human_duration(seconds).lower()
        console.line(f"Scheduled download: after {interval}, next at {database['NextUpdateAt']}")
    else:
        console.line("Scheduled download: off")
    console.line("URLs:")
    for url in database["URLs"]:
        console.line(f" {url}")


def _status(console: Console, flags: Flags, _arguments: list[str]) -> None:
    database = console.engine.get(_PATH)
    if flags.text("format") == "json":
        output.write_json(console, database)
    else:
        _write_status(console, database)
    output.warn_of_database(console, database)


def _interval(text: str) -> int:
    return 0 if text in {"0", "never"} else max(1, round(parse_seconds(text)))


def _schedule(console: Console, flags: Flags, _arguments: list[str]) -> None:
    if not flags.has_any("every", "url"):
        raise CommandError("nothing to change: set --every or --url")
    urls = flags.many("url")
    body = {
        "IntervalSeconds": flags.get("every"),
        "URLs": [] if urls == [_DEFAULT] else urls or None,
    }
    _write_status(console, console.engine.post(f"{_PATH}/schedule", body))


UPDATE = Spec(
    _update,
    (
        Flag("file", "list", "Import this OSV archive (- is standard input)", "f", many=True),
        Flag("url", "list", "Download this archive instead of the configured ones", many=True),
    ),
    "[OPTIONS]",
)
STATUS = Spec(_status, (output.FORMAT,), "[OPTIONS]")
SCHEDULE = Spec(
    _schedule,
    (
        Flag("every", "duration", "Time between downloads, such as 24h, or never", parse=_interval),
        Flag("url", "list", f'An archive to download, or "{_DEFAULT}"', many=True),
    ),
    "[OPTIONS]",
)

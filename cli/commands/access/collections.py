"""The commands of `swarm collection`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cli.commands.access.common import DESCRIPTION, PREFIX, Objects, given
from cli.output.views import Row
from cli.parsing.flags import Flag, Flags, unsigned
from cli.program import Console, Spec
from gotext.units import binary_size, parse_nano_cpus
from proto.parsing.units.sizes import parse_bytes

_NO_LIMIT = -1
_QUOTA_MEMBERS = {
    "quota-cpu": "NanoCPUs",
    "quota-memory": "MemoryBytes",
    "quota-tasks": "Tasks",
    "quota-ports": "Ports",
    "quota-volumes": "VolumeBytes",
}


def _quota_flag(name: str, kind: str, what: str, parse: Callable[[str], int]) -> Flag:
    def limit(text: str) -> int:
        return _NO_LIMIT if text == "none" else parse(text)

    return Flag(f"quota-{name}", kind, f"Limit on {what}, or none", parse=limit)


_FLAGS = (
    DESCRIPTION,
    _quota_flag("cpu", "decimal", "the sum of the CPU limits of its tasks", parse_nano_cpus),
    _quota_flag("memory", "bytes", "the sum of the memory limits of its tasks", parse_bytes),
    _quota_flag("tasks", "uint", "the number of its tasks", unsigned),
    _quota_flag("ports", "uint", "the number of its published ports", unsigned),
    _quota_flag("volumes", "bytes", "all copies of its replicated volumes", parse_bytes),
)


def _row(collection: Any) -> Row:
    def used(member: str, write: Callable[[int], str] = str) -> str:
        limit = collection["Quota"].get(member)
        return "" if limit is None else f"{write(collection['Usage'][member])}/{write(limit)}"

    return {
        "ID": collection["ID"],
        "Path": collection["Path"],
        "CPU": used("NanoCPUs", lambda nano_cpus: f"{nano_cpus / 1e9:g}"),
        "Memory": used("MemoryBytes", binary_size),
        "Tasks": used("Tasks"),
        "Ports": used("Ports"),
        "Volumes": used("VolumeBytes", binary_size),
        "Description": collection["Description"],
    }


_COLLECTIONS = Objects(
    "/collections",
    "COLLECTION",
    {
        field: field.upper()
        for field in ("Path", "CPU", "Memory", "Tasks", "Ports", "Volumes", "Description")
    },
    _row,
)


def _body(flags: Flags) -> dict[str, Any]:
    quota = given(flags, _QUOTA_MEMBERS)
    return given(flags, {"description": "Description"}) | ({"Quota": quota} if quota else {})


def _create(console: Console, flags: Flags, arguments: list[str]) -> None:
    _COLLECTIONS.create(console, {"Path": arguments[0], **_body(flags)})


def _update(console: Console, flags: Flags, arguments: list[str]) -> None:
    _COLLECTIONS.update(console, arguments[0], _body(flags))


def _use(console: Console, _flags: Flags, arguments: list[str]) -> None:
    console.engine.post(f"{PREFIX}/self/update", {"DefaultCollection": "".join(arguments)})
    console.line(console.engine.get(f"{PREFIX}/self")["DefaultCollection"])


CREATE = Spec(_create, _FLAGS, "[OPTIONS] COLLECTION", least=1, most=1)
UPDATE = Spec(_update, _FLAGS, "[OPTIONS] COLLECTION", least=1, most=1)
USE = Spec(_use, (), "[COLLECTION]", most=1)
LIST, INSPECT, REMOVE = _COLLECTIONS.listing(), _COLLECTIONS.inspection(), _COLLECTIONS.removal()

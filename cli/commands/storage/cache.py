"""The commands of `swarm registry cache`."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import Any

from cli.commands import common
from cli.connection.transport import quoted
from cli.errors import CommandError
from cli.formats.image import NONE, SIZE_DIGITS, short_id
from cli.output.views import Listing, Row, inspect
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from gotext.durations import format_duration, human_duration
from gotext.units import binary_size, human_size
from proto.images.storenames import CACHE_PATH
from proto.parsing.units.durations import parse_positive_duration
from proto.parsing.units.sizes import parse_bytes

VIEW = Listing(
    headers={
        "Repository": "REPOSITORY",
        "Tag": "TAG",
        "Digest": "DIGEST",
        "Platforms": "PLATFORMS",
        "Size": "SIZE",
        "Access": "ACCESS",
        "LastUsed": "LAST USED",
        "Users": "USED BY",
        "Collections": "COLLECTIONS",
        "ID": "ID",
    },
    columns=("Repository", "Tag", "Digest", "Platforms", "Size", "Access", "LastUsed", "Users"),
)
_NANOSECONDS = 10**9


def _registries(found: Any) -> str:
    return "all registries" if found["Registries"] == ["*"] else ", ".join(found["Registries"])


def _report(console: Console) -> None:
    found = console.engine.get(CACHE_PATH)
    state = f"enabled for {_registries(found)}" if found["Enabled"] else "disabled"
    console.line(f"The pull-through cache is {state}.")


def _enable(console: Console, flags: Flags, arguments: list[str]) -> None:
    body: dict[str, Any] = {"Registries": arguments, "MaxSize": flags.get("max-size")}
    if "expiry" in flags:
        body["ExpirySeconds"] = flags["expiry"] / _NANOSECONDS
    console.engine.post(CACHE_PATH, body)
    _report(console)


def _disable(console: Console, _flags: Flags, arguments: list[str]) -> None:
    if not all(arguments):
        raise CommandError("the name of a registry must not be empty")
    console.engine.delete(CACHE_PATH, query={"registries": ",".join(arguments) or None})
    _report(console)


def _inspect(console: Console, flags: Flags, _arguments: list[str]) -> None:
    found, form = console.engine.get(CACHE_PATH), flags.text("format")
    if form:
        console.write(inspect([found], form, {}))
        return
    rows = [("Cache", "enabled" if found["Enabled"] else "disabled")]
    if found["Enabled"]:
        rows += [
            ("Registries", _registries(found)),
            ("Expiry", format_duration(round(found["ExpirySeconds"] * _NANOSECONDS))),
            ("Max size", binary_size(found["MaxSize"])),
            ("Content", f"{len(found['Images'])} images, {binary_size(found['Size'])}"),
        ]
    for label, value in rows:
        console.line(f"{label + ':':<12}{value}")


def _rows(image: Any, now: float, *, truncate: bool) -> Iterator[Row]:
    age = now - datetime.fromisoformat(image["UsedAt"]).timestamp()
    for tag in image["Tags"] or [NONE]:
        yield {
            "Repository": image["Repository"],
            "Tag": tag,
            "Digest": short_id(image["Digest"]) if truncate else image["Digest"],
            "Platforms": ",".join(image["Platforms"]),
            "Size": human_size(image["Size"], SIZE_DIGITS),
            "Access": "public" if image["Public"] else "private",
            "LastUsed": f"{human_duration(age)} ago",
            "Users": ", ".join(image["Services"]),
            "Collections": ",".join(image["Collections"]),
            "ID": f"{image['Repository']}@{image['Digest']}",
        }


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    images, truncate = console.engine.get(CACHE_PATH)["Images"], not flags.is_on("no-trunc")
    rows = [row for image in images for row in _rows(image, console.now, truncate=truncate)]
    common.show(console, flags, VIEW, rows)


def _remove(console: Console, _flags: Flags, arguments: list[str]) -> None:
    def remove(name: str) -> None:
        console.engine.delete(f"{CACHE_PATH}/images/{quoted(name)}")
        console.line(name)

    common.each(arguments, remove)


ENABLE = Spec(
    _enable,
    (
        Flag(
            "expiry",
            "duration",
            "How long an unused image is kept (default 168h)",
            parse=parse_positive_duration,
        ),
        Flag(
            "max-size",
            "bytes",
            "Above this size, unused images are removed sooner (default 20GiB)",
            parse=parse_bytes,
        ),
    ),
    "[OPTIONS] [REGISTRY...]",
    most=None,
)
DISABLE = Spec(_disable, (), "[REGISTRY...]", most=None)
INSPECT = Spec(_inspect, (common.INSPECT_FORMAT,), "[OPTIONS]")
LIST = Spec(_list, (common.FORMAT, common.NO_TRUNC, common.QUIET_IDS), "[OPTIONS]")
REMOVE = Spec(_remove, (), "NAME[:TAG|@DIGEST] [NAME...]", least=1, most=None)

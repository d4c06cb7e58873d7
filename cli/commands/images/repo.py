"""The commands of `swarm repo`: the repositories of the built-in registry."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from cli.commands import common
from cli.commands.access.common import DESCRIPTION, given, yes_no
from cli.errors import CommandError
from cli.output.views import Listing, Row
from cli.parsing.flags import Flag, Flags, unsigned
from cli.program import Console, Spec
from gotext.durations import human_duration, parse_instant
from gotext.units import human_size
from proto.errors import InvalidError
from proto.images.registry import REGISTRY_PATH, check_repository_name, is_tag
from proto.parsing.units.durations import parse_seconds
from proto.parsing.units.sizes import parse_bytes

_REPOSITORIES = f"{REGISTRY_PATH}/repositories"
_NONE = "none"
_NO_LIMIT = -1
_MEMBERS = {
    "collection": "Collection",
    "description": "Description",
    "keep-untagged": "UntaggedSeconds",
    "public": "Public",
    "quota": "QuotaBytes",
    "scan-on-push": "ScanOnPush",
}


def address(name: str) -> str:
    """Return the path of a repository in the API."""
    check_repository_name(name)
    return f"{_REPOSITORIES}/{name.replace('/', '%2F')}"


def parse_rule(text: str, pattern_key: str = "tags") -> dict[str, Any] | None:
    """Read a retention rule as the API has it; None for `none`."""
    if text == _NONE:
        return None
    readers: dict[str, tuple[str, Callable[[str], object]]] = {
        pattern_key: ("Pattern", str),
        "last": ("KeepLast", unsigned),
        "age": ("KeepSeconds", parse_seconds),
    }
    rule: dict[str, Any] = {}
    for part in text.split(","):
        key, equals, value = part.strip().partition("=")
        if not equals or key not in readers:
            raise InvalidError(f"use {pattern_key}=PATTERN,last=COUNT,age=DURATION, or none")
        member, read = readers[key]
        rule[member] = read(value)
    return rule


_FLAGS = (
    Flag("collection", "string", "Collection whose grants apply to the repository"),
    DESCRIPTION,
    Flag(
        "immutable-tags",
        "list",
        "Pattern of the tags that cannot be moved or deleted, such as v* or *; or none",
        many=True,
    ),
    Flag(
        "keep",
        "list",
        "Retention rule, such as tags=pr-*,last=10,age=30d: other matching tags go; or none",
        parse=parse_rule,
        many=True,
    ),
    Flag(
        "keep-untagged",
        "duration",
        "How long a manifest stays without a tag, or forever (default)",
        parse=lambda text: _NO_LIMIT if text == "forever" else parse_seconds(text),
    ),
    Flag("public", "", "Let anybody pull, without signing in"),
    Flag(
        "quota",
        "bytes",
        "Limit on the size of its blobs, or none",
        parse=lambda text: 0 if text == _NONE else parse_bytes(text),
    ),
    Flag("scan-on-push", "", "Scan each pushed image for vulnerabilities"),
)


def _settings(flags: Flags) -> dict[str, Any]:
    body = given(flags, _MEMBERS)
    if "immutable-tags" in flags:
        body["ImmutableTags"] = [text for text in flags["immutable-tags"] if text != _NONE]
    if "keep" in flags:
        body["Retention"] = [rule for rule in flags["keep"] if rule is not None]
    return body


def _create(console: Console, flags: Flags, arguments: list[str]) -> None:
    created = console.engine.post(_REPOSITORIES, {"Name": arguments[0], **_settings(flags)})
    console.line(created["Name"])
    if "collection" not in flags:
        console.warn(f"The grants on collection {created['Collection']} apply to it.")


def _update(console: Console, flags: Flags, arguments: list[str]) -> None:
    if not (body := _settings(flags)):
        raise CommandError("nothing to update: specify at least one option, see --help")
    console.engine.post(f"{address(arguments[0])}/update", body)
    console.line(arguments[0])


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    def row(found: Any) -> Row:
        quota = f"/{human_size(found['QuotaBytes'])}" if found["QuotaBytes"] else ""
        return {
            **{
                name: found[name] for name in ("Name", "Owner", "Collection", "Tags", "Description")
            },
            "ID": found["Name"],
            "Public": yes_no(value=found["Public"]),
            "Size": human_size(found["Size"]) + quota,
        }

    columns = ("Name", "Collection", "Public", "Tags", "Size", "Description")
    view = Listing({name: name.upper() for name in ("ID", "Owner", *columns)}, columns)
    common.show(console, flags, view, [row(found) for found in console.engine.get(_REPOSITORIES)])


def _inspect(console: Console, flags: Flags, arguments: list[str]) -> None:
    common.inspect_all(
        console, flags, arguments, lambda name: console.engine.get(address(name)), {}
    )


def _remove(console: Console, flags: Flags, arguments: list[str]) -> None:
    def remove(name: str) -> None:
        console.engine.delete(address(name), {"force": "1" if flags.is_on("force") else None})
        console.line(name)

    common.each(arguments, remove)


def ago(console: Console, instant: str) -> str:
    """Write a time of the API as in `2 hours ago`."""
    return f"{human_duration(console.now - (parse_instant(instant) or 0.0))} ago"


def _tags(console: Console, flags: Flags, arguments: list[str]) -> None:
    def row(found: Any) -> Row:
        notes = (("immutable", found["IsImmutable"]), ("deployed", found["IsDeployed"]))
        return {
            "ID": found["Tag"] or found["Digest"],
            "Tag": found["Tag"] or "<none>",
            "Digest": found["Digest"],
            "Platforms": ",".join(found["Platforms"]) or found["Kind"],
            "Size": human_size(found["Size"]),
            "Pushed": ago(console, found["PushedAt"]),
            "Notes": ", ".join(note for note, holds in notes if holds),
        }

    columns = ("Tag", "Digest", "Platforms", "Size", "Pushed", "Notes")
    view = Listing({name: name.upper() for name in ("ID", *columns)}, columns)
    rows = [row(found) for found in console.engine.get(f"{address(arguments[0])}/tags")]
    common.show(console, flags, view, rows)


def _delete(console: Console, _flags: Flags, arguments: list[str]) -> None:
    def delete(text: str) -> None:
        match = re.fullmatch(r"([^:@]+)(?::([^:@]+))?(?:@(sha256:[0-9a-f]{64}))?", text)
        if match is None or not (match[3] or is_tag(match[2] or "")):
            raise CommandError(f"invalid name {text!r}: use OWNER/NAME:TAG or OWNER/NAME@DIGEST")
        check_repository_name(match[1])
        console.engine.delete(f"/v2/{match[1]}/manifests/{match[3] or match[2]}")
        console.line(text)

    common.each(arguments, delete)


_ONE, _MANY = "[OPTIONS] OWNER/NAME", "[OPTIONS] OWNER/NAME [OWNER/NAME...]"
CREATE = Spec(_create, _FLAGS, "[OPTIONS] OWNER/NAME", least=1, most=1)
UPDATE = Spec(_update, _FLAGS, _ONE, least=1, most=1)
LIST = Spec(_list, (common.FORMAT, common.QUIET_IDS), "[OPTIONS]")
INSPECT = Spec(_inspect, (common.INSPECT_FORMAT,), _MANY, least=1, most=None)
REMOVE = Spec(
    _remove, (Flag("force", "", "Delete its images too", "f"),), _MANY, least=1, most=None
)
TAGS = Spec(_tags, (common.FORMAT, common.QUIET_IDS), _ONE, least=1, most=1)
DELETE = Spec(_delete, (), "IMAGE [IMAGE...]", least=1, most=None)

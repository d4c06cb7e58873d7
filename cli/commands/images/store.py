"""The commands for the cluster's image store: `publish`, `move`, `--cluster` of others."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import datetime
from fnmatch import fnmatchcase
from http import HTTPStatus
from typing import Any

from cli.collectionflag import COLLECTION
from cli.commands import common
from cli.connection.transport import quoted
from cli.errors import CommandError, DaemonError
from cli.formats.image import NONE, SIZE_DIGITS, short_id
from cli.output.views import Listing, Row
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from gotext.durations import human_duration
from gotext.units import human_size
from proto.access.collections import ROOT
from proto.images.storenames import STORE_PATH, publication_line

VIEW = Listing(
    headers={
        "Repository": "REPOSITORY",
        "Tag": "TAG",
        "Digest": "DIGEST",
        "ID": "IMAGE ID",
        "CreatedSince": "PUBLISHED",
        "Size": "SIZE",
        "Platform": "PLATFORM",
        "Copies": "COPIES",
        "Managers": "MANAGERS",
        "Users": "USED BY",
        "Collection": "COLLECTION",
    },
    columns=("Repository", "Tag", "Digest", "CreatedSince", "Size", "Copies", "Users"),
)


def _rows(image: Mapping[str, Any], now: float, *, truncate: bool) -> Iterator[Row]:
    age = now - datetime.fromisoformat(image["CreatedAt"]).timestamp()
    copies = f"{len(image['Copies'])}/{image['Managers']}"
    if image.get("InBucket"):
        copies = "bucket"
    elif not image["Copies"]:
        copies += " missing"
    users = ", ".join(image["Services"])
    if image["Rollbacks"]:
        users = f"{users} (rollback: {', '.join(image['Rollbacks'])})".lstrip()
    for name in image["Names"] or [f"{image['LastName'].rpartition(':')[0] or NONE}:{NONE}"]:
        repository, _, tag = name.rpartition(":")
        yield {
            "Repository": repository,
            "Tag": tag,
            "Digest": short_id(image["Digest"]) if truncate else image["Digest"],
            "ID": short_id(image["ImageID"]) if truncate else image["ImageID"],
            "CreatedSince": f"{human_duration(age)} ago",
            "Size": human_size(image["Size"], SIZE_DIGITS),
            "Platform": image["Platform"],
            "Copies": copies,
            "Managers": ",".join(image["Copies"]),
            "Users": users,
            "Collection": image.get("Collections", {}).get(name, ROOT) if image["Names"] else "",
        }


def _refuse_collection(flags: Flags) -> None:
    if flags.text("collection"):
        raise CommandError("--collection cannot be used with --cluster: names there are unique")


def list_stored(console: Console, flags: Flags, arguments: list[str]) -> None:
    """Show the images of the store, or those with a name that matches a pattern."""
    if flags.many("filter"):
        raise CommandError("--filter cannot be used with --cluster: give a name or a pattern")
    _refuse_collection(flags)
    images = console.engine.get(f"{STORE_PATH}/images")
    truncate = not (flags.is_on("no-trunc") or flags.is_on("digests"))
    rows = [
        row
        for image in images
        for row in _rows(image, console.now, truncate=truncate)
        if not arguments
        or fnmatchcase(str(row["Repository"]), arguments[0])
        or fnmatchcase(f"{row['Repository']}:{row['Tag']}", arguments[0])
    ]
    common.show(console, flags, VIEW, rows)
    problems = {pair for image in images for pair in image["Problems"].items()}
    for manager, problem in sorted(problems):
        console.warn(f"WARNING: manager {manager} cannot store images: {problem}")


def remove_stored(console: Console, flags: Flags, arguments: list[str]) -> None:
    """Remove names from the store."""
    _refuse_collection(flags)

    def remove(name: str) -> None:
        console.engine.delete(f"{STORE_PATH}/names/{quoted(name)}")
        console.line(f"{'Deleted' if '@' in name else 'Untagged'}: {name}")

    common.each(arguments, remove, forgives_missing=flags.is_on("force"))


def prune_stored(console: Console, flags: Flags) -> None:
    """Forget the missing images that only rollbacks need; with --all, remove unused names."""
    if flags.text("collection") or flags.text("node"):
        raise CommandError("--cluster cannot be used with --collection or --node")
    if flags.is_on("all"):
        _prune_names(console, flags)
        return
    if flags.many("filter"):
        raise CommandError("with --cluster, --filter needs --all, which removes unused names")
    if not flags.is_on("force"):
        common.confirm(console, "all missing images that only a rollback needs", "image prune")
    for image in console.engine.get(f"{STORE_PATH}/images"):
        if image["Copies"] or image.get("InBucket") or image["Names"] or image["Services"]:
            continue
        name = f"{image['LastName']}@{image['Digest']}"
        try:
            console.engine.delete(f"{STORE_PATH}/names/{quoted(name)}")
        except DaemonError as error:
            if error.status != HTTPStatus.CONFLICT:
                raise
            console.warn(f"Kept: {error.reason}")
        else:
            console.line(f"Deleted: {name}")


def _prune_names(console: Console, flags: Flags) -> None:
    if not flags.is_on("force"):
        which = "the matching" if flags.many("filter") else "all"
        what = f"{which} names of the cluster's store that no service or rollback needs"
        common.confirm(console, what, "image prune")
    query = {"filters": common.filters_of(flags)}
    for name in console.engine.post(f"{STORE_PATH}/prune", query=query)["NamesDeleted"]:
        console.line(f"Untagged: {name}")


def _publish(console: Console, flags: Flags, arguments: list[str]) -> None:
    def publish(name: str) -> None:
        query = {
            "name": name,
            "node": flags.text("node") or None,
            "collection": flags.text("collection") or None,
        }
        answer = console.engine.post(f"{STORE_PATH}/publish", query=query)
        console.line(publication_line(answer["Name"], answer["Digest"], answer["Copies"]))

    common.each(arguments, publish)


def _move(console: Console, flags: Flags, arguments: list[str]) -> None:
    if not flags.text("collection"):
        raise CommandError("the new collection is missing: set --collection")

    def move(name: str) -> None:
        query = {"name": name, "collection": flags.text("collection")}
        console.engine.post(f"{STORE_PATH}/move", query=query)
        console.line(name)

    common.each(arguments, move)


MOVE = Spec(
    _move,
    (COLLECTION._replace(help="The new collection (required)"),),
    "[OPTIONS] IMAGE [IMAGE...]",
    least=1,
    most=None,
)
PUBLISH = Spec(
    _publish,
    (
        COLLECTION,
        Flag("node", "string", "Publish the image of this node instead of the daemon's own"),
    ),
    "[OPTIONS] NAME[:TAG] [NAME[:TAG]...]",
    least=1,
    most=None,
)

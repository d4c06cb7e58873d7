"""The flag --collection, which names the collection of the objects that a command writes."""

from __future__ import annotations

from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from proto.access.collections import COLLECTION_PARAMETER, parse_collection

COLLECTION = Flag(
    COLLECTION_PARAMETER,
    "path",
    "Collection to put it in, such as /Shared/shop",
    parse=parse_collection,
)


def with_collection(spec: Spec) -> Spec:
    """Give a command the flag. All its requests then have the parameter; reads ignore it."""

    def run(console: Console, flags: Flags, arguments: list[str]) -> None:
        if COLLECTION.name in flags:
            chosen = {COLLECTION_PARAMETER: flags.text(COLLECTION.name)}
            console.engine.common_query = {**console.engine.common_query, **chosen}
        spec.run(console, flags, arguments)

    return spec._replace(run=run, flags=(*spec.flags, COLLECTION))

"""The process that lists the templates of a catalog, or translates one."""

from __future__ import annotations

import sys
from pathlib import Path

import msgspec

from proto.errors import SwarmError
from stack.templates.catalog import Catalog


def main() -> None:
    """Write the result, or as a string the error."""
    cache, address, name, host = msgspec.json.decode(sys.stdin.buffer.read(), type=list[str])
    result: object
    try:
        catalog = Catalog(address, Path(cache))
        result = catalog.translate(name, host) if name else catalog.list_templates()
    except SwarmError as error:
        result = error.message
    sys.stdout.buffer.write(msgspec.json.encode(result))

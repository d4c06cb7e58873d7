"""Stores which of a standby's snapshots belong to cuts, in `<state>/replicas/<ID>/cuts.json`."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from proto.errors import RuntimeFailedError
from worker.replication.image import Image, Moment
from worker.replication.records import replace_record

_FILE = "cuts.json"


class CutPart(msgspec.Struct, frozen=True):
    """One copy's snapshot of a cut; `since` and `confirmed` are as in `CopyRecord`."""

    cut: str
    snapshot: str
    since: int
    confirmed: Moment


def read_parts(image: Image) -> tuple[CutPart, ...]:
    """Return the parts of a copy, newest first. This blocks."""
    path = image.directory / _FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=tuple[CutPart, ...])
    except FileNotFoundError:
        return ()
    except msgspec.DecodeError as error:
        raise RuntimeFailedError(f"the record {path} is damaged: {error}") from error


def write_parts(image: Image, parts: Sequence[CutPart]) -> None:
    """Replace the parts of a copy. This blocks."""
    replace_record(image.directory / _FILE, msgspec.json.encode(parts))

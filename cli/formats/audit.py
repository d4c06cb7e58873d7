"""Turns audit records into the lines of `swarm audit`. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from proto.text import printable

FIELDS: Mapping[str, Any] = {
    **dict.fromkeys(("Time", "ID", "Result", "Action", "User", "UserKind", "UserID"), ""),
    **dict.fromkeys(("Source", "Node", "NodeID", "Via", "Kind", "Object", "ObjectID"), ""),
    "Details": {},
    "Status": 0,
    "Reason": "",
    "Seconds": 0,
}
"""The fields of a record with their empty values, which the daemon leaves out."""

# The lines are printed as they arrive, so the columns cannot be fitted to their contents.
_COLUMNS = {"TIME": 20, "NODE": 10, "USER": 12, "SOURCE": 15, "ACTION": 20, "RESULT": 11}
_SHORT_ID = 12
_ERROR_MIN = 400


def _line(cells: Sequence[str]) -> str:
    widths = [*_COLUMNS.values(), 0]
    padded = (printable(cell).ljust(width) for cell, width in zip(cells, widths, strict=True))
    return "  ".join(padded).rstrip()


HEADER = _line([*_COLUMNS, "OBJECT"])


def audit_line(record: Mapping[str, Any]) -> str:
    """Return the table row of a record that has all `FIELDS`."""
    result = record["Result"]
    named = record["Object"]
    details = [
        f"{name}={value}"
        for name, value in record["Details"].items()
        if value != named and not named.endswith((f":{value}", f"@{value}"))
    ]
    reason = [f"({record['Reason'].partition('; ')[0]})"] if record["Reason"] else []
    about = [record["Object"] or record["ObjectID"][:_SHORT_ID], *details, *reason]
    return _line(
        [
            f"{record['Time'][:19]}Z",
            record["Node"],
            record["User"] or record["UserKind"] or "-",
            record["Source"] or "-",
            record["Action"],
            f"{result} {record['Status']}"
            if result == "failed" and record["Status"] >= _ERROR_MIN
            else result,
            " ".join(filter(None, about)),
        ]
    )

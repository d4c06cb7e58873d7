"""Turns the kept versions of a service, and the revisions of a stack, into rows. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any

from cli.formats.service import shown_image
from cli.output.views import Listing, Row
from gotext.durations import human_duration, parse_instant
from stack.plan.changes import changes_of

CHANGES_SHOWN = 3
"""How many changed fields of a version are named; the others are counted."""
_PARTS = frozenset({"TaskTemplate", "ContainerSpec"})

VIEW = Listing(
    headers={
        "ID": "VERSION",
        "CreatedAt": "CREATED",
        "Image": "IMAGE",
        "Tasks": "TASKS",
        "Present": "PRESENT",
        "Changes": "CHANGES",
    },
    columns=("ID", "CreatedAt", "Image", "Tasks", "Present", "Changes"),
)
STACK_VIEW = Listing(
    headers={
        "ID": "REVISION",
        "CreatedAt": "CREATED",
        "User": "USER",
        "Services": "SERVICES",
        "Description": "DESCRIPTION",
        "Changes": "CHANGES",
    },
    columns=("ID", "CreatedAt", "User", "Services", "Description", "Changes"),
)


def revision_rows(revisions: Sequence[Mapping[str, Any]], now: float) -> list[Row]:
    """Return a row for each revision of a stack."""
    return [
        {
            "ID": revision["Revision"],
            "CreatedAt": _ago(revision["CreatedAt"], now),
            "User": revision["User"],
            "Services": revision["ServiceCount"],
            "Description": revision["Description"] + (" (failed)" if revision["Failed"] else ""),
            "Changes": revision["Summary"],
        }
        for revision in revisions
    ]


def history_rows(versions: Sequence[Mapping[str, Any]], now: float) -> list[Row]:
    """Return a row for each version, the newest first, with what it has changed."""
    changes = [_changes(older["Spec"], newer["Spec"]) for newer, older in pairwise(versions)]
    return [
        {
            "ID": version["Version"],
            "CreatedAt": _ago(version["CreatedAt"], now),
            "Image": shown_image(_template(version["Spec"])["ContainerSpec"].get("Image", "")),
            "Tasks": version["Tasks"],
            "Present": "yes" if version["IsPresent"] else "",
            "Changes": change,
        }
        for version, change in zip(versions, [*changes, ""], strict=False)
    ]


def _template(spec: Mapping[str, Any]) -> Mapping[str, Any]:
    found: Mapping[str, Any] = spec["TaskTemplate"]
    return found


def _changes(older: Mapping[str, Any], newer: Mapping[str, Any]) -> str:
    paths = changes_of(
        {"TaskTemplate": _template(older)},
        {"TaskTemplate": _template(newer)},
    )
    names = [".".join(part for part in path if part not in _PARTS) for path in paths]
    left = len(names) - CHANGES_SHOWN
    return ", ".join(names[:CHANGES_SHOWN]) + (f" and {left} more" if left > 0 else "")


def _ago(text: str, now: float) -> str:
    moment = parse_instant(text)
    return f"{human_duration(now - moment)} ago" if moment is not None else ""

"""Turns the Engine's JSON of secrets and configs into rows and text. Pure."""

from __future__ import annotations

import base64
from collections.abc import Iterable, Mapping
from typing import Any

from cli.formats.service import natural_key
from cli.output.views import Listing, Row
from gotext.durations import format_instant, human_duration, parse_instant

_HEADERS = {
    "ID": "ID",
    "Name": "NAME",
    "CreatedAt": "CREATED",
    "UpdatedAt": "UPDATED",
    "Labels": "LABELS",
    "Version": "VERSION",
}
_RAW = (("ID", "ID"), ("Name", "Name"), ("CreatedAt", "CreatedAt"), ("UpdatedAt", "UpdatedAt"))
SECRETS = Listing(
    headers={**_HEADERS, "Driver": "DRIVER"},
    columns=("ID", "Name", "Driver", "CreatedAt", "UpdatedAt", "Version"),
    raw=_RAW,
)
CONFIGS = Listing(
    headers=_HEADERS, columns=("ID", "Name", "CreatedAt", "UpdatedAt", "Version"), raw=_RAW
)


def file_rows(files: Iterable[Mapping[str, Any]], now: float, *, is_secret: bool) -> list[Row]:
    """Return the rows of `secret ls` and `config ls`, sorted by name."""
    return [
        {
            "ID": file["ID"],
            "Name": file["Spec"]["Name"],
            **({"Driver": (file["Spec"].get("Driver") or {}).get("Name", "")} if is_secret else {}),
            "CreatedAt": _ago(file["CreatedAt"], now),
            "UpdatedAt": _ago(file["UpdatedAt"], now),
            "Labels": ",".join(_labels(file)),
            "Version": file.get("ContentVersion", 1),
        }
        for file in sorted(files, key=lambda file: natural_key(file["Spec"]["Name"]))
    ]


def pretty_file(file: Mapping[str, Any], *, is_secret: bool) -> str:
    """Describe a secret or config for people; a config with its content."""
    spec = file["Spec"]
    lines = [f"ID:\t\t{file['ID']}", f"Name:\t\t{spec['Name']}"]
    labels = _labels(file)
    if labels:
        lines += ["Labels:", *(f" - {label}" for label in labels)]
    if is_secret:
        lines.append(f"Driver:\t\t{(spec.get('Driver') or {}).get('Name', '')}")
    lines.append(f"Created at:\t{format_instant(file['CreatedAt'])}")
    lines.append(f"Updated at:\t{format_instant(file['UpdatedAt'])}")
    lines.append(f"Version:\t{file.get('ContentVersion', 1)}")
    others = [
        f"{one['Version']} ({format_instant(one['CreatedAt'])})"
        for one in file.get("ContentVersions") or []
        if one["Version"] != file["ContentVersion"]
    ]
    lines += [f"Retained versions:\t{', '.join(others)}"] if others else []
    if not is_secret:
        content = base64.b64decode(spec.get("Data", "")).decode("utf-8", "replace")
        lines += ["Data:", content]
    return "".join(f"{line}\n" for line in lines)


def _labels(file: Mapping[str, Any]) -> list[str]:
    labels = file["Spec"].get("Labels") or {}
    return [f"{name}={value}" if value else name for name, value in sorted(labels.items())]


def _ago(text: str, now: float) -> str:
    moment = parse_instant(text)
    return f"{human_duration(now - moment)} ago" if moment is not None else ""

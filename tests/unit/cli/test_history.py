"""The table of `swarm service history`."""

from __future__ import annotations

from typing import Any

from cli.formats.history import history_rows


def _version(number: int, image: str, **container: Any) -> dict[str, Any]:
    return {
        "Version": number,
        "CreatedAt": "1970-01-01T00:00:00Z",
        "Tasks": 0,
        "IsPresent": number == 9,
        "Spec": {"TaskTemplate": {"ContainerSpec": {"Image": image, **container}}},
    }


def test_each_version_says_what_it_has_changed() -> None:
    """Three fields are named, the others counted; the oldest has nothing to compare with."""
    many = {"Env": ["A=1", "B=2"], "User": "www", "Dir": "/srv"}
    rows = history_rows(
        [_version(9, "web:2", **many), _version(7, "web:2"), _version(4, "web")], 60
    )

    assert [(row["ID"], row["Changes"], row["Present"]) for row in rows] == [
        (9, "Dir, Env.A, Env.B and 1 more", "yes"),
        (7, "Image", ""),
        (4, "", ""),
    ]
    assert rows[0]["CreatedAt"] == "About a minute ago"

"""Judges the copies in the cluster's image store, for `swarm doctor`. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from manager.doctor.cluster import names_of
from manager.store import View
from manager.store.imagecopies import copies_of, managers_of
from proto.checks import Check, or_else_ok, some_of
from proto.objects import ClusterImage


def image_checks(view: View) -> list[Check]:
    """Name the images that lack copies, and the managers that cannot store them."""
    images = [image for image in view.images if not image.leased_until]
    if not images:
        return []
    managers, found = managers_of(view), []
    if missing := [image for image in images if not copies_of(image, managers)]:
        what = f"These images are missing on all managers: {_named(missing)}."
        remedy = (
            "Managers fetch them from any connected node that has them. Otherwise build or publish "
            "them again."
        )
        found.append(Check("images", "failure", what, remedy))
    for node in filter(None, map(view.nodes.get, sorted(managers))):
        lacking = [row for row in images if node.id not in row.holders and copies_of(row, managers)]
        problem = next((row.problems[node.id] for row in lacking if node.id in row.problems), "")
        if lacking:
            what = f"This manager has no copy of {_named(lacking)}{problem and f': {problem}'}."
            remedy = "It fetches them as soon as it is up and has disk space."
            found.append(Check("images", "warning", what, remedy, names_of([node])))
    return or_else_ok("images", found, "Every manager has every image of the cluster's store.")


def _named(images: Iterable[ClusterImage]) -> str:
    return some_of(sorted(f"{image.name}@{image.id[:19]}" for image in images))

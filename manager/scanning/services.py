"""Describes running services for a list of findings, with their dismissals. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache, partial

from manager.access.places import collection_of_service
from manager.access.rights import Rights
from manager.scanning.convert import dismissals_for, repository_of
from manager.scanning.running import Running
from manager.scanning.subjects import Subject
from manager.store import View
from manager.store.images.repositories import collections_with, find_manifest, split_name


def stored_image(view: View, rights: Rights, name: str) -> tuple[str, set[str]] | None:
    """Return the digest and collections of a name in the store; None if absent or hidden."""
    parts = split_name(view, name)
    image = None if parts is None else find_manifest(view, parts[0], parts[2] or parts[1])
    if parts is None or image is None:
        return None
    paths = collections_with(view, parts[0], image)
    if tag := None if parts[2] else view.image_tags.get(f"{parts[0]}:{parts[1]}"):
        paths = {tag.collection}
    paths = {path for path in paths if rights.allows("vuln.inspect", path)}
    return (image.id, paths) if paths else None


def service_subjects(
    view: View, rights: Rights, tasks: Iterable[Running], now: float
) -> list[Subject]:
    """Return each service with each image that its tasks run.

    The dismissals of the service's collection hold, and those of its image's.
    """
    dismissals = cache(partial(dismissals_for, view, now=now))
    groups: dict[tuple[str, str], list[Running]] = {}
    for task in tasks:
        groups.setdefault((task.service.id, task.digest or task.key), []).append(task)
    subjects = []
    for (_, key), (first, *others) in groups.items():
        stored = stored_image(view, rights, first.image) if first.digest else None
        paths = frozenset({collection_of_service(first.service), *(stored[1] if stored else ())})
        subject = Subject(
            image=first.image.partition("@")[0],
            service=first.service.spec.name,
            report=key,
            platforms=tuple(sorted({task.platform for task in (first, *others)})),
            dismissals=dismissals(paths, repository_of(view, first.image)),
        )
        subjects.append(subject)
    return subjects

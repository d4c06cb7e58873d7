"""Chooses the images of a list of findings, with their dismissals. Pure."""

from __future__ import annotations

from functools import cache, partial

from manager.access.rights import Rights
from manager.scanning.convert import dismissals_for
from manager.scanning.running import is_scannable
from manager.scanning.subjects import Subject
from manager.store import View
from manager.store.images.repositories import subject_of_tag

LIST = "vuln.list"


def image_subjects(view: View, rights: Rights, now: float) -> list[Subject]:
    """Return the tagged images of the store whose findings a caller may list."""
    dismissals = cache(partial(dismissals_for, view, now=now))
    return [
        Subject(
            image=tag.id,
            report=tag.digest,
            dismissals=dismissals((tag.collection,), tag.repository),
        )
        for tag in view.image_tags
        if rights.allows(LIST, tag.collection)
        and not subject_of_tag(tag.tag)
        and is_scannable(view, view.images.get(tag.digest))
    ]

"""Refuses a template whose image the cluster's store has lost. Pure."""

from __future__ import annotations

from manager.store.images.copies import is_available, managers_of
from manager.store.images.repositories import members
from manager.store.tables import View
from proto.errors import PreconditionError
from proto.images.imagestore import stored_digest
from proto.objects import ServiceSpec
from scheduler import Difference, difference_of


def refuse_missing_image(view: View, spec: ServiceSpec, former: ServiceSpec | None = None) -> None:
    """Refuse a spec that would replace tasks by some that cannot get their image.

    Images of other registries are not checked. Neither are changes that keep the tasks.

    Raises:
        PreconditionError: neither a manager nor the bucket has the image.
    """
    digest = stored_digest(spec.task.container)
    keeps_tasks = {Difference.NONE, Difference.CONTENTS}
    if not digest or (former is not None and difference_of(former, spec) in keeps_tasks):
        return
    image, managers = view.images.get(digest), managers_of(view)
    if image is None or not all(is_available(row, managers) for row in members(view, image)):
        raise PreconditionError(
            f"service {spec.name}: image {spec.task.container.image} is missing from the "
            "cluster's image store: build or push it again, or choose another image"
        )

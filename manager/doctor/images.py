"""Judges the copies in the cluster's image store, for `swarm doctor`. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from manager.doctor.cluster import names_of
from manager.store import View
from manager.store.images.bucket import location_of, progress_of, storage_of
from manager.store.images.copies import copies_of, is_available, managers_of
from manager.store.images.history import is_only_in_history
from proto.monitoring.checks import Check, or_else_ok, some_of
from proto.objects import CachedImage, ClusterImage, StorageSettings


def image_checks(view: View) -> list[Check]:
    """Name the images that lack copies, and the managers or the bucket that cannot store them."""
    settings, cached = storage_of(view), view.table(CachedImage)
    images = [image for image in view.images if not image.leased_until]
    if not images and settings is None:
        return []
    managers, found = managers_of(view), [] if settings is None else _bucket_checks(view, settings)
    lost = [image for image in images if not is_available(image, managers)]
    # The pull-through cache fetches its images again.
    lost = [image for image in lost if not cached.count("image", image.id)]
    old = {image.id: image for image in lost if is_only_in_history(view, image.id)}
    if old:
        what = f"These images are missing, but only a rollback needs them: {_named(old.values())}."
        remedy = "Unless a node that has them will return, run swarm image prune --cluster."
        found.append(Check("images", "advice", what, remedy))
    if missing := [image for image in lost if image.id not in old]:
        where = "on all managers" if settings is None else "in the bucket and on all managers"
        what = f"These images are missing {where}: {_named(missing)}."
        remedy = (
            "Managers fetch them from any connected node that has them. Otherwise build or publish "
            "them again."
        )
        found.append(Check("images", "failure", what, remedy))
    if settings is not None and not settings.is_leaving:
        ok = f"The bucket has every image of the cluster's store, in {location_of(settings)}."
        return or_else_ok("images", found, ok)
    for node in filter(None, map(view.nodes.get, sorted(managers))):
        lacking = [row for row in images if node.id not in row.holders and copies_of(row, managers)]
        problem = next((row.problems[node.id] for row in lacking if node.id in row.problems), "")
        if lacking:
            what = f"This manager has no copy of {_named(lacking)}{problem and f': {problem}'}."
            remedy = "It fetches them as soon as it is up and has disk space."
            found.append(Check("images", "warning", what, remedy, names_of([node])))
    return or_else_ok("images", found, "Every manager has every image of the cluster's store.")


def _bucket_checks(view: View, settings: StorageSettings) -> list[Check]:
    found, progress = [], progress_of(view, settings)
    if settings.problem:
        what = f"The leader reports: {settings.problem}."
        remedy = "Fix the bucket, or change its settings with swarm registry storage set s3."
        found.append(Check("images", "failure", what, remedy))
    if settings.is_restored:
        what = f"Since the cluster was restored, it deletes nothing in {location_of(settings)}."
        remedy = (
            "If the cluster of the backup no longer exists, run swarm registry storage set s3; "
            "otherwise run swarm registry storage set local."
        )
        found.append(Check("images", "warning", what, remedy))
    if left := progress.images - progress.images_done:
        target = "the managers' disks" if settings.is_leaving else "the bucket"
        what = f"{left} of {progress.images} images have yet to move to {target}."
        found.append(Check("images", "warning", what, "See swarm registry storage inspect."))
    return found


def _named(images: Iterable[ClusterImage]) -> str:
    return some_of(sorted(f"{image.name}@{image.id[:19]}" for image in images))

"""What expires in repositories, and what their retention rules remove. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from fnmatch import fnmatchcase

import msgspec

from manager.control.registry.contents import is_immutable
from manager.control.registry.deletion import delete_tag
from manager.control.registry.releases import (
    is_deployed,
    is_needed,
    is_untagged,
    release_dependents,
    signs_deployed,
)
from manager.store import Transaction, View
from manager.store.images.repositories import subject_of_tag, tags_of
from proto.objects import (
    ExpiredName,
    ImageTag,
    Repository,
    RepositoryManifest,
    RetentionRule,
    UploadedBlob,
)
from proto.system.storedtimes import is_future

UPLOADED_BLOB_SECONDS = 3600.0
"""How long a blob waits for its manifest."""

UNTAGGED_SECONDS_MIN = 600.0
"""How long a manifest that has never had a tag stays in any case: its index may be on its way."""

ACTOR = "retention"


def expired_tags(view: View, repository: Repository, now: float) -> list[ImageTag]:
    """Return the tags that match a rule, and that no rule keeps; the oldest first."""
    if not repository.retention:
        return []
    found = view.image_tags.find("repository", repository.id)
    tags = [tag for tag in found if not subject_of_tag(tag.tag)]
    return [
        tag
        for tag in select_expired(tags, repository.retention, now, lambda tag: tag.tag)
        if not is_immutable(repository, tag.tag) and not is_deployed(view, tag.digest)
    ]


def select_expired(
    tags: Iterable[ImageTag],
    rules: Iterable[RetentionRule],
    now: float,
    text_of: Callable[[ImageTag], str],
) -> list[ImageTag]:
    """Return the tags whose text matches a rule, and that no rule keeps; the oldest first."""
    past = (tag for tag in tags if not is_future(pushed_at(tag), now))
    newest = sorted(past, key=lambda tag: (pushed_at(tag), tag.version, tag.id), reverse=True)
    matched, kept = set[str](), set[str]()
    for rule in rules:
        matching = [tag for tag in newest if fnmatchcase(text_of(tag), rule.pattern)]
        # A leader whose clock is behind gives the last tags early times. Versions alone would not
        # do, since moving a repository changes them.
        last_written = sorted(matching, key=lambda tag: -tag.version)[: rule.keep_last]
        kept.update(tag.id for tag in last_written)
        for rank, tag in enumerate(matching):
            matched.add(tag.id)
            if rank < rule.keep_last or now - pushed_at(tag) < rule.keep_seconds:
                kept.add(tag.id)
    return [tag for tag in reversed(newest) if tag.id in matched and tag.id not in kept]


def expire_tag(tx: Transaction, tag: ImageTag, actor: str) -> None:
    """Delete a tag, and let the nodes that have built or fetched it remove theirs."""
    delete_tag(tx, tag, actor)
    if tag.id not in tx.table(ExpiredName):
        tx.create(ExpiredName(id=tag.id))


def pushed_at(tag: ImageTag) -> float:
    """Return when a tag was last set; one from before its repository knows only its last change."""
    return tag.pushed_at or tag.updated_at


def expired_manifests(view: View, repository: Repository, now: float) -> list[RepositoryManifest]:
    """Return the manifests that have been without a tag for longer than the repository allows."""
    seconds = repository.untagged_seconds
    if seconds is None:
        return []

    def is_expired(row: RepositoryManifest) -> bool:
        is_as_pushed = row.touched_at == row.created_at
        limit = max(seconds, UNTAGGED_SECONDS_MIN) if is_as_pushed else seconds
        is_old = now - row.touched_at >= limit
        return is_old and not is_deployed(view, row.digest) and not signs_deployed(view, row)

    rows = view.manifests.find("repository", repository.id)
    return [row for row in rows if is_expired(row) and is_untagged(view, row)]


def apply_retention(tx: Transaction, name: str, count_max: int) -> None:
    """Remove at most so many of the tags and manifests that a repository's rules do not keep."""
    if (repository := tx.repositories.get(name)) is None:
        return
    tx.allow_parts()
    for tag in expired_tags(tx, repository, tx.now)[:count_max]:
        expire_tag(tx, tag, ACTOR)
    for row in expired_manifests(tx, repository, tx.now)[:count_max]:
        _remove(tx, row)


def due_manifests(view: View, now: float) -> list[str]:
    """Return the IDs of the released manifests whose time has come."""
    return sorted(
        row.id for row in view.manifests.find("expires", True) if _is_over(view, row, now)
    )


def _is_over(view: View, row: RepositoryManifest, now: float) -> bool:
    return 0 < row.expires_at <= now and not signs_deployed(view, row)


def expire_manifest(tx: Transaction, row_id: str) -> None:
    """Remove a released manifest, unless something needs it by now."""
    row = tx.manifests.get(row_id)
    if row is None or not _is_over(tx, row, tx.now):
        return
    if is_needed(tx, row):
        tx.update(msgspec.structs.replace(row, expires_at=0.0))
    else:
        _remove(tx, row)


def _remove(tx: Transaction, row: RepositoryManifest) -> None:
    for tag in tags_of(tx, row.repository, row.digest):  # These only attach it to another.
        tx.delete(ImageTag, tag.id)
    tx.delete(RepositoryManifest, row.id)
    release_dependents(tx, row.repository, row.digest, 0.0)


def due_uploads(view: View, now: float) -> list[str]:
    """Return the IDs of the blobs for which no manifest has come."""
    return sorted(row.id for row in view.uploads if _is_due(row, now))


def _is_due(row: UploadedBlob, now: float) -> bool:
    return now - row.updated_at >= UPLOADED_BLOB_SECONDS


def expire_upload(tx: Transaction, row_id: str) -> None:
    """Forget a blob, unless it was uploaded again meanwhile."""
    if (row := tx.uploads.get(row_id)) is not None and _is_due(row, tx.now):
        tx.delete(UploadedBlob, row_id)

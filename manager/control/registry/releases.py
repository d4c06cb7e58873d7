"""Decides whether a repository still needs a manifest, and releases those that it may not. Pure.

A released manifest is looked at again after `RELEASED_SECONDS`, and removed if nothing needs it.
"""

from __future__ import annotations

import msgspec

from manager.store import Transaction, View
from manager.store.images.repositories import find_manifest, subject_of_tag, tags_of
from proto.images.references import hex_of
from proto.objects import RepositoryManifest, content_id

RELEASED_SECONDS = 10.0
"""Clients delete an index and then its manifests, and expect to find them still."""

_ATTACHED_SUFFIXES = ("", ".sig", ".att", ".sbom")


def is_deployed(view: View, digest: str) -> bool:
    """Tell whether a service, one of its kept versions or a stack revision uses an image."""
    tables = (view.services, view.spec_versions, view.stack_revisions)
    return any(table.count("image", digest) for table in tables)


def subjects_of(view: View, row: RepositoryManifest) -> set[str]:
    """Return the digests to which a manifest is attached, by its field or by its tags."""
    by_tags = (subject_of_tag(tag.tag) for tag in tags_of(view, row.repository, row.digest))
    return {row.subject, *by_tags} - {""}


def is_needed(view: View, row: RepositoryManifest) -> bool:
    """Tell whether a manifest has a tag of its own, is in an index, or has a present subject."""
    name = row.repository
    if not all(subject_of_tag(tag.tag) for tag in tags_of(view, name, row.digest)):
        return True
    users = {*subjects_of(view, row), *view.images.find_ids("image", row.digest)}
    return any(find_manifest(view, name, digest) is not None for digest in users)


def is_untagged(view: View, row: RepositoryManifest) -> bool:
    """Tell whether a manifest is reachable only by its digest."""
    return not tags_of(view, row.repository, row.digest) and not is_needed(view, row)


def signs_deployed(view: View, row: RepositoryManifest) -> bool:
    """Tell whether a manifest is attached to an image whose signatures a rollback may check."""
    return any(is_deployed(view, digest) for digest in subjects_of(view, row))


def release(tx: Transaction, name: str, digest: str, seconds: float = RELEASED_SECONDS) -> None:
    """Release a manifest that has lost a user. A built image leaves with its last tag at once."""
    row = tx.manifests.get(content_id(name, digest))
    if row is None:
        release_dependents(tx, name, digest, seconds)
    elif not row.expires_at:
        tx.update(msgspec.structs.replace(row, expires_at=tx.now + seconds))


def release_dependents(
    tx: Transaction, name: str, digest: str, seconds: float = RELEASED_SECONDS
) -> None:
    """Release the manifests that a removed one lists, and its signatures and other referrers."""
    if find_manifest(tx, name, digest) is not None:
        return
    image = tx.images.get(digest)
    tags = (tx.image_tags.get(f"{name}:sha256-{hex_of(digest)}{end}") for end in _ATTACHED_SUFFIXES)
    dependents = {
        *(() if image is None else image.children),
        *(row.digest for row in tx.manifests.find("subject", (name, digest))),
        *(tag.digest for tag in tags if tag is not None),
    }
    for dependent in sorted(dependents):
        if content_id(name, dependent) in tx.manifests:
            release(tx, name, dependent, seconds)

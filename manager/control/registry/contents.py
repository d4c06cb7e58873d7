"""Records the blobs, manifests and tags of repositories. Pure; each change may be repeated."""

from __future__ import annotations

import math
from collections.abc import Iterable
from fnmatch import fnmatchcase

import msgspec

from manager.control.admission import note_use
from manager.control.registry.access import DELETE, built_collections, no_such_repository
from manager.control.registry.deliveries import announce
from manager.control.registry.releases import release
from manager.store import Transaction, View
from manager.store.images.limits import REPOSITORIES_MAX, check_room_for_name
from manager.store.images.repositories import (
    find_manifest,
    manifests_of,
    subject_of_tag,
    with_collection,
)
from proto.access.imageaccess import ImageAccess
from proto.errors import ConflictError, DeniedError, ResourceExhaustedError
from proto.ids import NodeID
from proto.images.registry import Destination, RecordBlob
from proto.objects import (
    ClusterImage,
    ImageBlob,
    ImageTag,
    Repository,
    RepositoryManifest,
    UploadedBlob,
    content_id,
)
from proto.objects.images import ARTIFACT

UPLOADED_BLOBS_MAX = 2_000
"""How many blobs of one repository may wait for their manifests."""

ABANDONED_SECONDS = 30.0
"""After this time a blob without a manifest stops counting for the quota: its push may be over."""

replace = msgspec.structs.replace


def is_immutable(repository: Repository, tag: str) -> bool:
    """Tell whether a tag can be neither moved nor deleted. Signers rewrite theirs, so none is."""
    return not subject_of_tag(tag) and any(
        fnmatchcase(tag, pattern) for pattern in repository.immutable_tags
    )


def immutable_error(tag: ImageTag) -> ConflictError:
    """Return the error for a change of an immutable tag."""
    return ConflictError(
        f"the tag {tag.id} is immutable: it can be neither moved nor deleted until the "
        "repository's --immutable-tags is changed"
    )


def blobs_in(view: View, name: str) -> set[ImageBlob]:
    """Return the blobs of a repository, with those that wait for a manifest."""
    blobs = {blob for image in manifests_of(view, name) for blob in image.blobs}
    waiting = view.uploads.find("repository", name)
    return blobs | {ImageBlob(digest=row.digest, size=row.size) for row in waiting}


def check_quota(view: View, name: str, blobs: Iterable[ImageBlob], now: float = 0.0) -> None:
    """Reject blobs that would take a repository beyond its quota; abandoned ones do not count."""
    repository = view.repositories.get(name)
    if repository is None or not repository.quota_bytes:
        return
    stored = {blob for image in manifests_of(view, name) for blob in image.blobs}
    recent = (row for row in view.uploads.find("repository", name) if not _is_abandoned(row, now))
    waiting = {ImageBlob(digest=row.digest, size=row.size) for row in recent} - stored
    used, pending, added = (
        sum(blob.size for blob in part) for part in (stored, waiting, set(blobs) - stored - waiting)
    )
    if added and used + pending + added > repository.quota_bytes:
        pushes = (
            f", uploads of the last {ABANDONED_SECONDS:g} seconds have {pending}" if pending else ""
        )
        raise quota_error(repository, f"it has {used} bytes{pushes}, and this needs {added} more")


def _is_abandoned(row: UploadedBlob, now: float) -> bool:
    return now - row.updated_at >= ABANDONED_SECONDS


def _limit_abandoned(tx: Transaction, repository: Repository) -> None:
    """Delete the oldest abandoned blobs while they exceed the quota by themselves.

    The others stay, since they may belong to a slow push.
    """
    rows = [
        row for row in tx.uploads.find("repository", repository.id) if _is_abandoned(row, tx.now)
    ]
    excess = sum(row.size for row in rows) - repository.quota_bytes
    for row in sorted(rows, key=lambda row: (row.updated_at, row.id)):
        if not repository.quota_bytes or excess <= 0:
            return
        tx.allow_parts()
        tx.delete(UploadedBlob, row.id)
        excess -= row.size


def quota_error(repository: Repository, reason: str) -> DeniedError:
    """Return the error for an upload that does not fit into a repository."""
    return DeniedError(
        f"the quota of repository {repository.id} is {repository.quota_bytes} bytes, but {reason}: "
        "delete images, or raise its --quota"
    )


def _adds_signatures(view: View, tag: ImageTag, image: ClusterImage) -> bool:
    """Tell whether a manifest for a signer's tag keeps all layers of the tag's former one."""
    former = view.images.get(tag.digest)
    if not subject_of_tag(tag.tag) or former is None or former.kind != ARTIFACT:
        return False
    # The first two blobs are the manifest and its configuration.
    return image.kind == ARTIFACT and set(former.blobs[2:]) < set(image.blobs[2:])


def check_manifest(view: View, to: Destination, image: ClusterImage, tag: str) -> None:
    """Reject a manifest that would move a protected tag, or exceed a limit."""
    repository, row = view.repositories.get(to.name), view.image_tags.get(f"{to.name}:{tag}")
    if tag and row is None:
        check_room_for_name(view)
    if row is not None and row.digest != image.id:
        if repository is not None and is_immutable(repository, tag):
            raise immutable_error(row)
        if not to.may_overwrite and not _adds_signatures(view, row, image):
            raise DeniedError(
                f"the tag {row.id} exists: replacing it needs the permission {DELETE} on "
                f"collection {to.collection}"
            )
    check_quota(view, to.name, image.blobs, math.inf)  # The blobs of other pushes do not count.


def add_repository(tx: Transaction, repository: Repository) -> Repository:
    """Store a new repository."""
    if len(tx.repositories) >= REPOSITORIES_MAX:
        raise ResourceExhaustedError(
            f"the registry has {REPOSITORIES_MAX} repositories, which is the limit: remove some"
        )
    note_use(tx, repository.collection)
    return tx.create(repository)


def _repository_at(tx: Transaction, to: Destination) -> Repository:
    """Return the repository, unless it has changed since the caller's rights were checked."""
    repository = tx.repositories.get(to.name)
    if repository is None and not to.is_new:
        raise no_such_repository(to.name)
    found = built_collections(tx, to.name) if repository is None else {repository.collection}
    if found - {to.collection}:
        raise ConflictError(f"repository {to.name} has changed during the push: push again")
    new = Repository(id=to.name, owner_id=to.owner_id, collection=to.collection)
    return repository or add_repository(tx, new)


def record_blob(tx: Transaction, holder: NodeID, change: RecordBlob) -> None:
    """Let a repository have a blob until a manifest names it, or it expires."""
    repository = _repository_at(tx, change.destination)
    name = repository.id
    check_quota(tx, name, [ImageBlob(digest=change.digest, size=change.size)], tx.now)
    _limit_abandoned(tx, repository)
    row = UploadedBlob(
        id=content_id(name, change.digest),
        repository=name,
        digest=change.digest,
        size=change.size,
        holder=holder,
    )
    if row.id in tx.uploads:
        tx.delete(UploadedBlob, row.id)
    elif tx.uploads.count("repository", name) >= UPLOADED_BLOBS_MAX:
        raise DeniedError(
            f"repository {name} has {UPLOADED_BLOBS_MAX} blobs without a manifest, which is the "
            "limit: push their manifests, or wait until they expire"
        )
    tx.create(row)


def record_manifest(tx: Transaction, to: Destination, image: ClusterImage, tag: str) -> None:
    """Add a pushed manifest to a repository, where it stays even if its tag moves on."""
    repository = _repository_at(tx, to)
    check_manifest(tx, to, image, tag)
    row_id = content_id(to.name, image.id)
    is_new = row_id not in tx.manifests
    _touch(tx, to.name, image)
    for digest in image.children:
        if (child := find_manifest(tx, to.name, digest)) is None:
            raise ConflictError(f"the manifest {digest} was deleted during the push: push again")
        if content_id(to.name, digest) not in tx.manifests:  # It was built, and has only a tag.
            _touch(tx, to.name, child)
    for blob in image.blobs:
        if (upload_id := content_id(to.name, blob.digest)) in tx.uploads:
            tx.delete(UploadedBlob, upload_id)
    if tag:
        set_tag(tx, repository, to, image, tag)
        return
    tx.update(replace(with_collection(image, to.collection), leased_until=0.0))
    if is_new:
        announce(tx, repository, "push", "", image.id, actor=to.actor)


def _touch(tx: Transaction, name: str, image: ClusterImage) -> None:
    """Keep a manifest in a repository, and begin its time without a tag again."""
    row = RepositoryManifest(
        id=content_id(name, image.id),
        repository=name,
        digest=image.id,
        subject=image.subject,
        touched_at=tx.now,
    )
    present = tx.manifests.get(row.id)
    if present is None:
        tx.create(row)
    else:
        tx.update(replace(present, touched_at=tx.now, expires_at=0.0))


def set_tag(
    tx: Transaction, repository: Repository, to: Destination, image: ClusterImage, tag: str
) -> None:
    """Point a tag of a repository at a manifest; `check_manifest` has allowed that."""
    name = f"{repository.id}:{tag}"
    former = tx.image_tags.get(name)
    tx.update(replace(with_collection(image, repository.collection), name=name, leased_until=0.0))
    if former is not None and former.digest == image.id:
        tx.update(replace(former, pushed_at=tx.now))  # Retention goes by the last push.
        return
    new = replace(
        former or ImageTag(id=name),
        digest=image.id,
        collection=repository.collection,
        # An administrator has created the organization, so its names hide nobody else's.
        is_set_by_user=not to.is_admin and repository.owner_id not in tx.groups,
        pushed_at=tx.now,
    )
    if former is None:
        tx.create(new)
    else:
        tx.update(new)
        row = tx.manifests.get(content_id(repository.id, former.digest))
        # A signer's new manifest repeats the signatures of the former one.
        if row is None or subject_of_tag(tag):
            release(tx, repository.id, former.digest)
        else:
            tx.update(replace(row, touched_at=tx.now))
    announce(tx, repository, "push", tag, image.id, actor=to.actor)


def publish_into(
    tx: Transaction, repository: Repository, access: ImageAccess, image: ClusterImage, name: str
) -> None:
    """Give a built image a tag of a repository. Unlike a pushed one, it leaves with its tags."""
    to = Destination(
        name=repository.id,
        collection=repository.collection,
        may_overwrite=access.may_overwrite_in(repository.collection),
        is_admin=access.is_admin,
        actor=access.actor,
    )
    access.check_push(name, repository.collection)
    tag = name.rpartition(":")[2]
    check_manifest(tx, to, image, tag)
    set_tag(tx, repository, to, image, tag)

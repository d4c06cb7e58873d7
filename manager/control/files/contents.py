"""Stores the contents of secrets and configs, gives them to services, and deletes old ones.

All functions are pure apart from their transaction.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping

import msgspec

from manager.control.services.control import write_update
from manager.control.specs.authorization import check_new_content
from manager.control.specs.routes import (
    check_certificate_file,
    check_page_file,
    check_password_file,
)
from manager.control.specs.service_changes import updated
from manager.store import Transaction, View
from manager.store.tasks.spec_versions import file_versions_of, is_in_use
from proto.errors import PreconditionError
from proto.ids import ServiceID
from proto.objects import (
    Config,
    File,
    FileVersion,
    Secret,
    file_version_id,
    is_job,
    with_contents,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.choices import VERSIONS_KEPT


def content_of(view: View, file_id: str, number: int) -> bytes:
    """Return a content that is known to be stored."""
    row = view.file_versions.get(file_version_id(file_id, number))
    assert row is not None, "the present content is kept"
    return row.data


def keep_content(tx: Transaction, file_id: str, number: int, data: bytes) -> None:
    """Store a content under a new number."""
    version_id = file_version_id(file_id, number)
    tx.create(FileVersion(id=version_id, file_id=file_id, number=number, data=data))


def set_content[F: (Secret, Config)](tx: Transaction, row: F, data: bytes) -> F:
    """Make `data` the present content of a file, and return the file; services are not changed.

    If a stored version has this content, the file gets that one, so that tasks which have it stay.
    """
    check_new_content(tx, row.id)
    check_password_file(tx, row, data)
    check_certificate_file(tx, row, data)
    check_page_file(tx, row, data)
    versions = list(tx.file_versions.find("file_id", row.id))
    number = max((version.number for version in versions if version.data == data), default=0)
    if not number:
        number = max(version.number for version in versions) + 1
        keep_content(tx, row.id, number, data)
    return tx.update(msgspec.structs.replace(row, content=number, is_unfinished=False))


def derive_digest(row: File, data: bytes) -> str:
    """Return what `File.superseded_digest` holds of a content."""
    return hashlib.sha256(row.id.encode() + data).hexdigest()


def is_superseded(view: View, row: File, data: bytes) -> bool:
    """Tell whether a stack gave a file `data`, before a user gave it the present content."""
    is_former = bool(row.superseded_digest) and row.superseded_digest == derive_digest(row, data)
    return is_former and data != content_of(view, row.id, row.content)


def is_borrowed(view: View, noun: str, row: File, stack: str, data: bytes) -> bool:
    """Tell whether a stack that defines a file has to use it unchanged, as it is another stack's.

    A file of no stack becomes the stack's own if the content is the same, as in Docker.

    Raises:
        PreconditionError: the file is not the stack's own, and `data` is another content.
    """
    owner = row.spec.labels.get(NAMESPACE_LABEL, "")
    if owner == stack:
        return False
    if data and data != content_of(view, row.id, row.content):
        whose = f"belongs to stack {owner}" if owner else "was not created by a stack"
        raise PreconditionError(
            f"{noun} {row.spec.name} {whose} and has a different content: give it another name in "
            f"stack {stack}, or declare it as external"
        )
    return bool(owner)


def give_contents(tx: Transaction, service_id: ServiceID, numbers: Mapping[str, int]) -> bool:
    """Update a service with contents of the files that it uses; tell whether it has changed."""
    service = tx.services.get(service_id)
    if service is None or service.run_of:
        return False
    spec = with_contents(service.spec, numbers)
    if spec == service.spec:
        return False
    if is_job(spec.mode):
        # A new version would run the job again. Its next run has the new content.
        tx.update(msgspec.structs.replace(service, spec=spec), is_asked_for=True)
    else:
        changed = updated(tx, service, spec, version=tx.version)
        write_update(tx, changed)
        if spec.task.container.mounts:
            from manager.store.database_passwords import follow_password  # noqa: PLC0415 -- only then

            follow_password(tx, service, changed)
    return True


def prune_contents(tx: Transaction, files: Collection[File]) -> None:
    """Delete old contents of files that nothing needs.

    Needed are those of present tasks, of the previous specs of services, and of the revisions of
    stacks. Older versions of a service keep none: a rollback to one gets the present contents.
    """
    old: set[str] = set()
    for file in files:
        stored = sorted(tx.file_versions.find("file_id", file.id), key=lambda row: row.number)
        for row in stored[: -VERSIONS_KEPT.of(file.spec.labels)]:
            if row.number != file.content and not tx.stack_revisions.count("file_version", row.id):
                old.add(row.id)
    if not old:
        return
    for version in tx.spec_versions:
        named = old & file_versions_of(version.spec)
        if named and is_in_use(tx, version):
            old -= named
    for service in tx.services:
        # A job gets new contents without a new version of its spec.
        for spec in filter(None, (service.spec, service.previous_spec)):
            old -= file_versions_of(spec)
    for row_id in sorted(old):
        tx.delete(FileVersion, row_id)

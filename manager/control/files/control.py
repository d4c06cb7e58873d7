"""The operations on secrets and configs, the files that the cluster stores for containers.

A file may get a new content under the same name. Then all services that use the file are updated,
each by its own update settings, so a service can also be rolled back to the former content.
"""

from __future__ import annotations

import random
import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple

import msgspec

from manager.control.admission import placed, with_spec
from manager.control.files.contents import (
    content_of,
    derive_digest,
    give_contents,
    is_borrowed,
    is_superseded,
    keep_content,
    prune_contents,
    set_content,
)
from manager.control.references import ServiceUse, find_file, names_of
from manager.control.specs.routes import list_route_files
from manager.control.specs.validation import check_version
from manager.store import (
    TRANSACTION_BYTES_MAX,
    TRANSACTION_CHANGES_MAX,
    Store,
    Transaction,
    View,
)
from manager.store.stacks.revisions import forget_removed_stack
from manager.store.tasks.spec_versions import list_needed_specs
from proto.errors import InvalidError, NotImplementedYetError, PreconditionError
from proto.ids import new_id
from proto.objects import (
    Config,
    File,
    FileSpec,
    FileVersion,
    Secret,
    contents_of,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.choices import VERSIONS_KEPT

# Source: swarmkit manager/controlapi/{common,secret,config}.go.
_NAME = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9-_.]*[a-zA-Z0-9])?")
NAME_LENGTH_MAX = 64
SECRET_BYTES_MAX = 500 * 1024
CONFIG_BYTES_MAX = 1000 * 1024
TEMPLATING = "golang"
# The rest of an entry of the log is for its header and for the contents that are deleted.
_BYTES_MAX = TRANSACTION_BYTES_MAX - 64 * 1024


class FileKind(NamedTuple):
    """The differences between secrets and configs: the noun in messages, and the size limit."""

    noun: str
    bytes_max: int


KINDS: Mapping[type[File], FileKind] = {
    Secret: FileKind("secret", SECRET_BYTES_MAX),
    Config: FileKind("config", CONFIG_BYTES_MAX),
}


def check_file_spec(spec: FileSpec, kind: FileKind) -> None:
    """Refuse a secret or config that breaks a rule; no message repeats the content.

    Raises:
        InvalidError: the name, the template driver or the size of the content is wrong.
        NotImplementedYetError: another driver is to store the file, which this version cannot do.
    """
    if not _NAME.fullmatch(spec.name) or len(spec.name) > NAME_LENGTH_MAX:
        raise InvalidError(
            f"invalid name of a {kind.noun}, only {NAME_LENGTH_MAX} [a-zA-Z0-9-_.] characters "
            "allowed, and the start and end character must be [a-zA-Z0-9]"
        )
    VERSIONS_KEPT.check(spec.labels)
    if spec.driver is not None and spec.driver.name:
        raise NotImplementedYetError(
            f"{kind.noun} {spec.name} requests driver {spec.driver.name[:60]!r}: this version of "
            "swarmd does not support external drivers, so omit it"
        )
    if spec.templating is not None and spec.templating.name not in {"", TEMPLATING}:
        raise InvalidError(
            f"{kind.noun} {spec.name} has the template driver {spec.templating.name[:60]!r}: only "
            f"{TEMPLATING} is supported"
        )
    if not 0 < len(spec.data) < kind.bytes_max:
        raise InvalidError(
            f"{kind.noun} data must be larger than 0 and less than {kind.bytes_max} bytes"
        )


class FileControl[F: (Secret, Config)]:
    """The operations on secrets, or those on configs.

    The argument `ref` of its methods is an ID, a name, or the beginning of an ID that no other has.
    """

    def __init__(self, store: Store, rng: random.Random, kind: type[F]) -> None:
        """Change files in `store`; `rng` draws IDs; `kind` is `Secret` or `Config`."""
        self._store = store
        self._rng = rng
        self._row: type[F] = kind
        self._kind = KINDS[kind]

    def all(self) -> list[F]:
        """Return all secrets (or configs), sorted by name."""
        rows: Iterable[F] = self._store.view().table(self._row)
        return sorted(rows, key=lambda row: row.spec.name)

    def get(self, ref: str) -> F:
        """Return one secret (or config).

        Raises:
            NotFoundError: there is no such file.
            InvalidError: `ref` fits several files.
        """
        return find_file(self._store.view(), self._row, ref)

    def data(self, row: F) -> bytes:
        """Return the present content of a file."""
        return content_of(self._store.view(), row.id, row.content)

    def versions(self, file_id: str) -> list[FileVersion]:
        """Return the contents of a file that are kept, the newest first."""
        kept = self._store.view().file_versions.find("file_id", file_id)
        return sorted(kept, key=lambda one: one.number, reverse=True)

    def has_content(self, ref: str, data: bytes) -> bool:
        """Tell whether the present content of a file is `data`; also true if `data` is empty."""
        return not data or data == self.data(self.get(ref))

    async def create(self, spec: FileSpec, *, file_id: str = "") -> str:
        """Store a new file, and return its ID.

        Args:
            spec: the name, the labels and the content.
            file_id: the new file's ID. A caller that may have to try again draws it, so that the
                second attempt does not create another file. If it is "", an ID is drawn here.

        Raises:
            InvalidError: the spec breaks a rule.
            NameConflictError: another file has the name.
            NotImplementedYetError: the spec asks for something that this version cannot do.
        """
        check_file_spec(spec, self._kind)
        new = file_id or new_id(self._rng)

        def change(tx: Transaction) -> None:
            if not file_id or new not in tx.table(self._row):
                collection = placed(tx, self._kind.noun, spec)
                tx.create(self._row(id=new, spec=_without_data(spec), collection=collection))
                keep_content(tx, new, 1, spec.data)

        await self._store.update(change)
        return new

    async def update(
        self, ref: str, version: int, spec: FileSpec, *, is_deployment: bool = False
    ) -> None:
        """Change a file's labels and content; a new content updates the services that use the file.

        Args:
            ref: the file.
            version: the version of the file's row that the caller has read.
            spec: the same name, the new labels, and the new content; if the content is empty, the
                file keeps the one that it has.
            is_deployment: whether `docker stack deploy` sends the content of a stack's file.

        Raises:
            NotFoundError: there is no such file.
            InvalidError: something else would change, or the content breaks a rule.
            SequenceConflictError: the file was changed since `version`.
            PreconditionError: a stack would change the content of a file that is not its own.
        """

        def change(tx: Transaction) -> str:
            row = find_file(tx, self._row, ref)
            check_version(self._kind.noun, row, version)
            VERSIONS_KEPT.check(spec.labels)
            if _without_data(spec) != msgspec.structs.replace(row.spec, labels=spec.labels):
                raise InvalidError(
                    f"{self._kind.noun} {row.spec.name}: only updates to Labels and Data are "
                    "allowed; to rename it, create a new one and update the services"
                )
            stack = spec.labels.get(NAMESPACE_LABEL)
            if stack and is_borrowed(tx, self._kind.noun, row, stack, spec.data):
                return row.id
            tx.update(with_spec(tx, self._kind.noun, row, _without_data(spec)))
            if spec.data and spec.data != content_of(tx, row.id, row.content):
                check_file_spec(spec, self._kind)
                if is_deployment:
                    self._refuse_superseded(tx, row, spec.data)
                self._change_content(tx, row.id, spec.data, is_deployment=is_deployment)
            return row.id

        await self.finish(await self._store.update(change))

    async def roll_back(self, ref: str) -> None:
        """Give a file the content before the present one, and update the services that use it.

        Repeated calls go further back.

        Raises:
            NotFoundError: there is no such file.
            PreconditionError: no earlier content is stored.
        """

        def change(tx: Transaction) -> str:
            row = find_file(tx, self._row, ref)
            versions = tx.file_versions.find("file_id", row.id)
            earlier = [one for one in versions if one.number < row.content]
            if not earlier:
                raise PreconditionError(
                    f"{self._kind.noun} {row.spec.name} has no previous version to roll back to"
                )
            self._change_content(tx, row.id, max(earlier, key=lambda one: one.number).data)
            return row.id

        await self.finish(await self._store.update(change))

    async def finish(self, file_id: str) -> None:
        """Give the newest content to the services that did not fit in its transaction, if any.

        If this is interrupted, the next update of the file does the rest, also one that changes
        nothing else.
        """
        row = self._store.view().table(self._row).get(file_id)
        if row is None or not row.is_unfinished:
            return
        users = [one.id for one in self._store.view().services if file_id in contents_of(one.spec)]
        await self._store.batch(
            users, lambda tx, user: give_contents(tx, user, {file_id: row.content})
        )

        def end(tx: Transaction) -> None:
            present = tx.table(self._row).get(file_id)
            if present is not None and present.content == row.content:
                tx.update(msgspec.structs.replace(present, is_unfinished=False))
                prune_contents(tx, [present])

        await self._store.update(end)

    def _refuse_superseded(self, view: View, row: F, data: bytes) -> None:
        """Docker's client prints no warning, and Docker itself refuses every other content."""
        if is_superseded(view, row, data) and view.refuses_harm:
            raise PreconditionError(
                f"{self._kind.noun} {row.spec.name} was updated by hand, and its file would undo "
                "that: put the new content into the file, or deploy with swarm stack deploy"
            )

    def _change_content(
        self, tx: Transaction, file_id: str, data: bytes, *, is_deployment: bool = False
    ) -> None:
        """Store a new content of a file, and update all services that use the file.

        If a kept version has this content already, the file gets that one. So the tasks of a
        service stay that was rolled back to it before. If there are too many services for one
        transaction, `finish` has to follow.
        """
        from manager.control.specs.urls import check_urls  # noqa: PLC0415 -- not idle

        row = tx.table(self._row).get(file_id)
        assert row is not None
        if NAMESPACE_LABEL in row.spec.labels:
            digest = row.superseded_digest or derive_digest(
                row, content_of(tx, row.id, row.content)
            )
            row = msgspec.structs.replace(row, superseded_digest="" if is_deployment else digest)
        row = set_content(tx, row, data)
        users = [row for row in tx.services if file_id in contents_of(row.spec)]
        for user in users:  # Here, since some get the content only in a later transaction.
            check_urls(tx, user, {file_id: data})
        before = tx.savepoint()
        for user in users:
            give_contents(tx, user.id, {file_id: row.content})
            if tx.byte_count > _BYTES_MAX or tx.change_count > TRANSACTION_CHANGES_MAX:
                tx.roll_back(before)
                tx.update(msgspec.structs.replace(row, is_unfinished=True))
                return
        prune_contents(tx, [row])

    async def remove(self, ref: str) -> None:
        """Remove a file that no service uses.

        Raises:
            NotFoundError: there is no such file.
            PreconditionError: services use the file; the message has their names.
        """

        def change(tx: Transaction) -> None:
            row = find_file(tx, self._row, ref)
            refuse_used_file(tx, row, index_file_users(tx).get(row.id, ()))
            delete_file(tx, row)

        await self._store.update(change)


def index_file_users(view: View) -> dict[str, list[ServiceUse]]:
    """Return the services whose tasks or routes need a secret or config, by its ID."""
    users: dict[str, list[ServiceUse]] = {}
    for service in view.services:
        present = contents_of(service.spec)
        for file_id in {
            key for spec in list_needed_specs(view, service) for key in contents_of(spec)
        }:
            note = "" if file_id in present else "paused update"
            users.setdefault(file_id, []).append((service, note))
    for service, route, file_ids in list_route_files(view):
        for file_id in file_ids:
            users.setdefault(file_id, []).append((service, f"route {route.name}"))
    return users


def refuse_used_file(view: View, row: Secret | Config, users: Iterable[ServiceUse]) -> None:
    """Refuse to remove a secret or config that has users."""
    if names := names_of(view, (service for service, _ in users)):
        raise PreconditionError(
            f"{view.table(type(row)).spec.noun} '{row.spec.name}' is in use by the following "
            f"service{'s' if len(names) > 1 else ''}: {', '.join(names)}"
        )


def delete_file(tx: Transaction, row: Secret | Config) -> None:
    """Delete a secret or config with all its contents."""
    tx.delete(Secret if isinstance(row, Secret) else Config, row.id)
    for version in list(tx.file_versions.find("file_id", row.id)):
        tx.delete(FileVersion, version.id)
    forget_removed_stack(tx, row.spec.labels)


def _without_data(spec: FileSpec) -> FileSpec:
    return msgspec.structs.replace(spec, data=b"")

"""Lists, renames and adopts the copies that a node has kept from a former cluster. It blocks.

Nothing here deletes data. A copy's directory is renamed first, in one step and also while it is
mounted. From then on its name differs from the ID in its record, which says after a crash that
`name_moved` or `adopt` has to be repeated.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import structlog
from msgspec.structs import replace

from disk.files import sync_directory
from proto.errors import ConflictError, SwarmError, reason_of
from proto.ids import NodeID
from proto.objects import ReplicatedVolume
from proto.objects.replication import REPLICATED_DRIVER
from proto.system.paths import is_directory, path_exists
from proto.volumes.replication import roles
from proto.volumes.replication.options import format_settings
from proto.volumes.replication.reports import LeftCopy
from proto.world import draw_name
from worker.copying.volumes import find_volume
from worker.replication.cutparts import read_parts
from worker.replication.image import CopyRecord, Image
from worker.replication.trashing import find_trashed_copy
from worker.volume.record import Volume
from worker.volume.store import VolumeStore

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

REPORTED_NAMES_MAX = 64


class Leftovers:
    """The directories of a node's copies, each known by its name."""

    def __init__(self, directory: Path, volumes: VolumeStore) -> None:
        """Use the directory with all copies, and the store that has their names."""
        self._directory = directory
        self._volumes = volumes
        self._names: tuple[str, ...] = ()
        self._names_version: tuple[NodeID, int] | None = None

    def read_records(self) -> dict[str, CopyRecord]:
        """Return the readable records of all copies."""
        found = {}
        for directory in sorted(self._directory.glob("[!.]*/")):
            try:
                if is_directory(directory) and (record := Image(directory).read_record()):
                    found[directory.name] = record
            except (SwarmError, OSError) as error:
                log.error("copy_not_read", path=str(directory), reason=reason_of(error))  # noqa: TRY400 -- one line
        return found

    def list_names(self, node_id: NodeID) -> tuple[str, ...]:
        """Return the names of the copies whose rows do not list this node."""
        version = node_id, self._volumes.read_change_time()
        if version != self._names_version:
            records = self.read_records().items()
            left = {key for key, record in records if not roles.is_listed(record.row, node_id)}
            volumes = self._volumes.all() if left else []
            names = [volume.name for volume in volumes if volume.replica_id in left]
            self._names, self._names_version = tuple(names[:REPORTED_NAMES_MAX]), version
        return self._names

    def resume(self, stored: CopyRecord, row: ReplicatedVolume) -> None:
        """Make a copy a standby of its own volume again; the owner has yet to confirm it."""
        Image(self._directory / row.id).write_record(replace(stored, row=row, since=0))
        self._names_version = None

    def find_copies(self, name: str, new_name: str) -> Iterator[LeftCopy]:
        """Yield the whole copies with a name; the leader knows which of them the cluster uses."""
        records, namesake = self.read_records(), find_volume(self._volumes, new_name)
        names = {volume.replica_id: volume.name for volume in self._volumes.all()}
        parts = {key: read_parts(Image(self._directory / key)) for key in records}
        holders = Counter(part.cut for own in parts.values() for part in own)
        for key, record in records.items():
            if names.get(key, record.row.name) != name:
                continue
            head, written_at = record.head, record.confirmed.wall or record.row.created_at
            if record.has_live:
                files = filter(Path.is_file, (self._directory / key).iterdir())
                written_at = max(file.stat().st_mtime for file in files)
            elif not head:
                continue
            elif parts[key]:
                whole = max(parts[key], key=lambda part: holders[part.cut])
                head, written_at = whole.snapshot, whole.confirmed.wall
            yield LeftCopy(
                id=key,
                name=name,
                collection=record.row.collection,
                labels=record.row.labels,
                options=format_settings(record.row.settings),
                created_at=record.row.volume_created_at,
                written_at=written_at,
                head=head,
                is_blocked=namesake is not None and not namesake.replica_id,
            )

    def refuse_mount(self, copy_id: str, node_id: NodeID) -> None:
        """Raise `ConflictError` for a copy from a former cluster, which no task can ever get."""
        record = Image(self._directory / copy_id).read_record()
        if record is not None and node_id and not roles.is_listed(record.row, node_id):
            raise ConflictError(
                "its volume is a copy from a former cluster: an administrator can use that with "
                "swarm volume adopt"
            )

    def set_aside(self, copy_id: str) -> None:
        """Free a copy's ID and name for the present cluster. It stays as `NAME-left-SUFFIX`."""
        record = Image(self._directory / copy_id).read_record()
        if record is not None:
            self._rename(copy_id, new_id := draw_name(12))
            self.name_moved(new_id, record.row)
        self._drop_names(copy_id)

    def name_moved(self, copy_id: str, row: ReplicatedVolume) -> None:
        """Give a copy in a renamed directory its own name among the node's volumes."""
        if not any(volume.replica_id == copy_id for volume in self._volumes.all()):
            volume = Volume(
                name=f"{row.name}-left-{copy_id[:8]}",
                mountpoint=str(Image(self._directory / copy_id).data),
                driver=REPLICATED_DRIVER,
                options=format_settings(row.settings),
                created_at=row.volume_created_at,
                replica_id=copy_id,
            )
            if not self._volumes.put_replicated(volume):
                raise ConflictError(f"the volume name {volume.name} is taken")
            log.info("copy_set_aside", volume=row.name, name=volume.name)
        if not path_exists(self._directory / row.id):
            self._drop_names(row.id)

    def adopt(self, copy_id: str, row: ReplicatedVolume) -> None:
        """Make a copy, also one in the trash, that of a new volume; a repetition completes that."""
        image = Image(self._directory / row.id)
        if not path_exists(image.directory):
            trashed = find_trashed_copy(self._directory, copy_id)
            self._rename(copy_id if trashed is None else trashed.name, row.id)
        former = image.read_record()
        if former is not None and former.row.id != row.id:
            self._drop_names(copy_id, row.id)
            image.write_record(CopyRecord(row=row, received=former.received))

    def _rename(self, copy_id: str, new_id: str) -> None:
        (self._directory / copy_id).rename(self._directory / new_id)
        sync_directory(self._directory)

    def _drop_names(self, *copy_ids: str) -> None:
        for volume in self._volumes.all():
            if volume.replica_id in copy_ids:
                self._volumes.delete(self._volumes.set_aside(volume.name))

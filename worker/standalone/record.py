"""What a node remembers of a stand-alone container, and how it is stored.

    <state>/standalone/<container's ID>.json
    <state>/standalone/<container's ID>.removing   the same file, once the removal has begun

A record is written when the container is created, when it starts and when it has ended, and always
as a whole. So after a crash a container is either known or not, and the runtime tells whether its
process still runs.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path

import msgspec
import structlog

from disk.replace import TEMPORARY, replace_file
from proto.errors import ResourceExhaustedError, RuntimeFailedError, reason_of
from proto.ids import ContainerID, ImageID, NetworkID
from proto.objects import AttachedContainer, Mount, NodePort, Ownership, StandaloneSpec
from worker.diskspace import FULL_ERRNOS
from worker.network.addressing import JoinedNetwork
from worker.network.reach.policy import Scope

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_SUFFIX, _REMOVING = ".json", ".removing"
_SHORT_LENGTH = 12


class Record(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A stand-alone container.

    Attributes:
        spec: what its user asked for, with the settings of the image.
        image_id: its image, whatever the image's name leads to now.
        layers: the directories of the image's layers, lowest first.
        shared_mounts: the mounts that it has from other containers.
        created_at: seconds since the epoch, as all times.
        is_wanted: whether it is to run: it was started, and nobody has stopped it since.
        started_at: the begin of its last run; 0 if it never ran.
        finished_at: the end of its last run; 0 if it never ran, or is running.
        last_finished_at: the end of the run before the present one.
        exit_code: that of its last run; 127 or 126 if its program could not be started.
        error: why it could not be started; "" if it could.
        restarts: how often the restart policy has started it since a user did.
        is_paused: whether its processes are stopped for a while.
        ports: the node's ports that lead to it, with their numbers.
        places: its places on the networks that users have created.
        attachments: its places on networks of the cluster.
        linked: the containers that it is linked to (`--link`), by the names that they had.
        is_reconnecting: whether its networks are being changed while it runs.
        is_on_bridge: whether it is on the network `bridge`.
        address: its address on the network `bridge`, or that of its gateway interface, with prefix
            length; "" if it has neither.
        mac: the MAC address of its link there.
        ownership: its collection, and the volumes that its creator may use.
        pinned: the IDs of the node's networks that a user was allowed to name. A later network with
            such a name may be somebody else's.
        created_network_mode: the mode that it was created with, once it has left a network. That of
            `spec` follows its networks, but clients such as OpenTofu would replace it for a change.
        keeps_node_ports: whether it reaches the nodes' own ports, as those that 0.4 has created do.
    """

    id: ContainerID
    name: str
    spec: StandaloneSpec
    image_id: ImageID
    layers: tuple[str, ...] = ()
    shared_mounts: tuple[Mount, ...] = ()
    created_at: float
    is_wanted: bool = False
    started_at: float = 0.0
    finished_at: float = 0.0
    exit_code: int = 0
    error: str = ""
    is_oom_killed: bool = False
    restarts: int = 0
    is_paused: bool = False
    ports: tuple[NodePort, ...] = ()
    places: tuple[JoinedNetwork, ...] = ()
    attachments: tuple[AttachedContainer, ...] = ()
    linked: Mapping[str, ContainerID] = {}
    is_reconnecting: bool = False
    is_on_bridge: bool = False
    address: str = ""
    mac: str = ""
    last_finished_at: float = 0.0
    ownership: Ownership = Ownership()
    pinned: Mapping[str, NetworkID] = {}
    created_network_mode: str = ""
    keeps_node_ports: bool = True

    @property
    def scope(self) -> Scope | None:
        """What decides on the addresses that it reaches; None if it may reach all."""
        if self.ownership.reaches_nodes:
            return None
        return Scope(self.collection, keeps_node_ports=self.keeps_node_ports)

    @property
    def collection(self) -> str:
        """The collection that it belongs to."""
        return self.ownership.collection

    @property
    def short_id(self) -> str:
        """The beginning of its ID, which is a name of the container on each of its networks."""
        return self.id[:_SHORT_LENGTH]

    @property
    def own_address(self) -> str:
        """The address that its host name stands for, without prefix length; "" if it has none."""
        found = [one.addresses for one in self.places] + [one.addresses for one in self.attachments]
        text = found[0][0] if found else self.address
        return text.partition("/")[0]

    @property
    def addresses(self) -> tuple[str, ...]:
        """Its addresses on all its networks, without prefix length."""
        found = [text for place in self.places for text in place.addresses]
        found += [text for place in self.attachments for text in place.addresses]
        found += [self.address] if self.is_on_bridge and self.address else []
        return tuple(text.partition("/")[0] for text in found)


class RecordStore:
    """The records below one directory. All methods block for the disk."""

    def __init__(self, directory: Path) -> None:
        """Use a directory, which is created when it is needed."""
        self._directory = directory

    def load(self) -> list[Record]:
        """Return all records, the oldest first; one that cannot be read is logged and left out."""
        found = []
        paths = {path.stem: path for end in (_REMOVING, _SUFFIX) for path in self._files(end)}
        for _, path in sorted(paths.items()):
            try:
                found.append(msgspec.json.decode(path.read_bytes(), type=Record))
            except (OSError, msgspec.MsgspecError) as error:
                log.error(  # noqa: TRY400 -- one line
                    "container_record_damaged",
                    path=str(path),
                    error=reason_of(error),
                    remedy="the container's files are kept; restore the record, or delete it",
                )
        return sorted(found, key=lambda one: (one.created_at, one.id))

    def _files(self, suffix: str) -> Iterator[Path]:
        return self._directory.glob("*" + suffix)

    def begin_removal(self, container_id: ContainerID) -> None:
        """Note that parts of a container may be missing from now on. A failure is only logged.

        This writes nothing, since users remove containers when the disk is full.
        """
        path = self._path(container_id)
        try:
            path.rename(path.with_suffix(_REMOVING))
        except FileNotFoundError:
            return  # This is not the first attempt.
        except OSError as error:
            log.warning("removal_not_noted", container_id=container_id, error=reason_of(error))

    def half_removed(self) -> frozenset[ContainerID]:
        """Return the containers whose removal has begun."""
        return frozenset(ContainerID(path.stem) for path in self._files(_REMOVING))

    def remove_unfinished(self) -> None:
        """Delete what a killed daemon had begun to write."""
        for path in self._directory.glob("*" + _SUFFIX + TEMPORARY):
            try:
                path.unlink()
            except OSError as error:
                log.warning("container_rest_not_removed", error=reason_of(error))

    def damaged(self) -> frozenset[ContainerID]:
        """Return the IDs of containers whose records cannot be read."""
        known = {one.id for one in self.load()}
        names = {path.name.removesuffix(_SUFFIX) for path in self._directory.glob("*" + _SUFFIX)}
        return frozenset(map(ContainerID, names - known))

    def put(self, record: Record) -> None:
        """Write a record.

        Raises:
            ResourceExhaustedError: the disk is full.
            RuntimeFailedError: the disk has reported another error.
        """
        path = self._path(record.id)
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            replace_file(path, msgspec.json.encode(record))
        except OSError as error:
            if error.errno in FULL_ERRNOS:
                raise ResourceExhaustedError(
                    f"no space left on device: cannot write {path}; free disk space on this node"
                ) from error
            raise RuntimeFailedError(f"cannot write {path}: {error.strerror}") from error

    def delete(self, container_id: ContainerID) -> None:
        """Delete a record, if it exists.

        Raises:
            RuntimeFailedError: the disk has reported an error.
        """
        path = self._path(container_id)
        try:
            path.unlink(missing_ok=True)
            path.with_name(path.name + TEMPORARY).unlink(missing_ok=True)
            path.with_suffix(_REMOVING).unlink(missing_ok=True)
        except OSError as error:
            raise RuntimeFailedError(f"cannot delete {path}: {error.strerror}") from error

    def _path(self, container_id: ContainerID) -> Path:
        return self._directory / f"{container_id}{_SUFFIX}"

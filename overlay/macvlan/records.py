"""Remembers which containers have links on top of a parent link, for the next daemon.

The kernel tells of all other links of containers, by aliases on the node's side. These links have
no such side, and what is written inside of a container's namespace can be changed by the container.
So there is a file for each such container, beside that of its namespace.

    <run>/2-<container's ID>
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec
import structlog

from disk.replace import replace_file
from overlay.names import Place, endpoint_alias, parse_endpoint_alias
from proto.errors import reason_of
from proto.ids import ContainerID, NetworkID

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_PREFIX = "2-"


class PlaceRecords:
    """The records in the directory of namespaces. All methods block for the file system."""

    def __init__(self, run: Path) -> None:
        """Read nothing yet."""
        self._run = run

    def put(self, container_id: ContainerID, places: Mapping[NetworkID, Place]) -> None:
        """Replace what is known of a container.

        Raises:
            OSError: the file cannot be written.
        """
        if not places:
            self.drop(container_id)
            return
        texts = {network_id: endpoint_alias(place) for network_id, place in places.items()}
        replace_file(self._path(container_id), msgspec.json.encode(texts))

    def drop(self, container_id: ContainerID) -> None:
        """Forget a container."""
        self._path(container_id).unlink(missing_ok=True)

    def adopt(self, live: Iterable[ContainerID]) -> dict[ContainerID, dict[NetworkID, Place]]:
        """Return the places of live containers, and forget all others."""
        kept, found = set(live), {}
        for path in sorted(self._run.glob(f"{_PREFIX}*")):
            container_id = ContainerID(path.name.removeprefix(_PREFIX))
            places = _read(path) if container_id in kept else {}
            if places:
                found[container_id] = places
            else:
                path.unlink()
        return found

    def _path(self, container_id: ContainerID) -> Path:
        return self._run / f"{_PREFIX}{container_id}"


def _read(path: Path) -> dict[NetworkID, Place]:
    try:
        texts = msgspec.json.decode(path.read_bytes(), type=dict[str, str])
    except msgspec.MsgspecError as error:
        log.warning("container_places_lost", file=str(path), reason=reason_of(error))
        return {}
    places = {NetworkID(key): parse_endpoint_alias(text) for key, text in texts.items()}
    return {key: place for key, place in places.items() if place is not None}

"""What a node remembers of a volume."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from proto.access.collections import ROOT
from proto.access.volumeaccess import VolumeAccess
from proto.ids import ContainerID
from worker.volume.options import directory_of

NOBODY = ContainerID("")
LOCAL_DRIVER = "local"


class Volume(msgspec.Struct, frozen=True, kw_only=True):
    """A volume of this node; an anonymous one is removed with the container `owner`.

    The `mountpoint` of a plugin's volume is where its last user has found it.
    `replica_id` is the ID of a replicated volume, whose content `worker.replication` keeps.
    `origin` names the container and the path of an anonymous one, for the list of the trash.
    """

    name: str
    mountpoint: str = ""
    driver: str = LOCAL_DRIVER
    labels: Mapping[str, str] = {}
    options: Mapping[str, str] = {}
    created_at: float = 0.0
    owner: ContainerID = NOBODY
    collection: str = ROOT
    replica_id: str = ""
    origin: str = ""

    @property
    def reaches_host(self) -> bool:
        """Whether it is more than a directory that the daemon has created for it."""
        return not self.replica_id and (not self.is_local or bool(self.options))

    @property
    def access(self) -> VolumeAccess:
        """What decides who may mount it."""
        return VolumeAccess(self.name, self.collection, self.reaches_host)

    @property
    def is_local(self) -> bool:
        """Whether it belongs to the node, and not to a plugin."""
        return self.driver == LOCAL_DRIVER

    @property
    def path(self) -> str:
        """The directory with its content."""
        return (self.is_local and directory_of(self.options)) or self.mountpoint

    @property
    def is_mounted(self) -> bool:
        """Whether it is only there while a container uses it."""
        if self.replica_id:
            return False
        return not self.is_local or bool(self.options and not directory_of(self.options))

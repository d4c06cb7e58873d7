"""The places from which an image can be scanned. Pure."""

from __future__ import annotations

import msgspec

from manager.scanning.running import Running
from proto.access.imageaccess import FULL_ACCESS, ImageAccess
from proto.objects import RegistryAuth


class StoredImage(msgspec.Struct, frozen=True):
    """An image or index of the cluster's store. The caller has checked the rights."""

    digest: str


class LocalImage(msgspec.Struct, frozen=True):
    """An image of this manager, by its name or ID."""

    name: str
    access: ImageAccess = FULL_ACCESS


class RemoteImage(msgspec.Struct, frozen=True):
    """An image or index of an outside registry, by its tag or digest."""

    name: str
    auth: RegistryAuth | None = None
    has_host_access: bool = False


class TaskImage(msgspec.Struct, frozen=True):
    """The image of a running task, which is read from its node."""

    running: Running


Source = StoredImage | LocalImage | RemoteImage | TaskImage

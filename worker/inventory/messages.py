"""What the leader and a node say about the node's volumes. Fields are only added. Pure."""

from __future__ import annotations

from proto.channel.messages import Message
from proto.volumes.volumereports import VolumeReport


class ReportVolumes(Message, frozen=True):
    """Asks for `VolumeList`: of the volumes with `names` and the anonymous ones, or of all."""

    names: tuple[str, ...] | None = None


class VolumeList(Message, frozen=True):
    """A part of the answer; an empty one ends it. `is_whole` is False if volumes were left out."""

    volumes: tuple[VolumeReport, ...] = ()
    is_whole: bool = True

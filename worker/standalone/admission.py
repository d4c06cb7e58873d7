"""What the API has decided about a new container of a caller. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import msgspec

from proto.access.collections import ROOT
from proto.ids import ContainerID, NetworkID
from proto.objects import Ownership, StandaloneSpec
from worker.images.api import Image

TASK_LABEL_PREFIX = "com.docker.swarm."
"""Tools take a container with such labels for that of a task."""


class Admission(msgspec.Struct, frozen=True, kw_only=True):
    """The collection of a new container, and the very objects that its creator may use.

    A name that is missing here is looked up when it is needed, as for an administrator.

    Attributes:
        containers: those of `Links` and `VolumesFrom`, by what the request calls them.
        networks: those of the node, by their names.
        check: may reject the container, at the moment at which it begins to exist.
    """

    ownership: Ownership = Ownership()
    image: Image | None = None
    containers: Mapping[str, ContainerID] = {}
    networks: Mapping[str, NetworkID] = {}
    check: Callable[[StandaloneSpec], None] = lambda _: None


def without_task_labels(spec: StandaloneSpec, collection: str) -> StandaloneSpec:
    """Remove the labels by which an image would make a team's container look like a task."""
    if collection == ROOT:
        return spec
    labels = {k: v for k, v in spec.labels.items() if not k.startswith(TASK_LABEL_PREFIX)}
    return msgspec.structs.replace(spec, labels=labels)

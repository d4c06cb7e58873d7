"""Takes out of a spec what the leader has added to keep its data. Pure."""

from __future__ import annotations

from manager.store.volumes.anonymous import strip_names
from proto.objects import ServiceSpec
from proto.services.choices import KEEP_VOLUMES
from proto.volumes.anonymous import FROM_LABEL, has_named_volumes
from proto.volumes.hostpaths import unpin


def hide_additions(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec that clients see, since Docker's compare it with what they have sent.

    Only Swarm's own clients deploy a project, and they read the names of its volumes.
    """
    container = spec.task.container
    if KEEP_VOLUMES in container.labels or FROM_LABEL in container.labels:
        return spec
    return unpin(strip_names(spec) if has_named_volumes(container) else spec)

"""Finds the secret or config that an option of a route names. Pure.

A name means the object of the service's own stack if there is one, and otherwise the cluster's.
"""

from __future__ import annotations

from manager.store.tables import View
from proto.access.collections import is_within
from proto.objects import Config, Secret, ServiceSpec, ownership_of
from proto.parsing.names import NAMESPACE_LABEL


def find_route_file[F: (Secret, Config)](
    view: View, kind: type[F], spec: ServiceSpec, name: str
) -> F | None:
    """Return the secret or config that a route of a spec names."""
    collection, stack = ownership_of(spec.task).collection, spec.labels.get(NAMESPACE_LABEL)
    for file in view.table(kind).find("name", f"{stack}_{name}") if stack else ():
        if file.spec.labels.get(NAMESPACE_LABEL) == stack and file.collection == collection:
            return file
    for file in view.table(kind).find("name", name):
        if is_within(file.collection, collection) or is_within(collection, file.collection):
            return file
    return None

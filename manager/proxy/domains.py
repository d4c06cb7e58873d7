"""Which collection may route which host. Pure."""

from __future__ import annotations

from manager.store import View
from proto.access.collections import ROOT, is_within
from proto.objects import DomainAssignment, Ownership


def assignment_of(view: View, host: str) -> DomainAssignment | None:
    """Return the assignment of the longest domain that a host or wildcard is in."""
    assignments = view.table(DomainAssignment)
    labels = host.removeprefix("*.").split(".")
    found = (assignments.get(".".join(labels[start:])) for start in range(len(labels)))
    return next(filter(None, found), None)


def user_refusal(view: View, host: str, collection: str) -> str:
    """Return why a user may not route a host for a service in a collection; "" if they may."""
    assignment = assignment_of(view, host)
    if assignment is None or not is_within(collection, assignment.collection):
        return (
            f"{host} is not assigned to collection {collection}: an administrator can run "
            f"swarm domain assign {host.removeprefix('*.')} {collection}"
        )
    # A wildcard gets the requests for a name that has no route, and a certificate for it.
    for other in view.table(DomainAssignment) if host.startswith("*.") else ():
        if other.id.partition(".")[2] == host[2:] and not is_within(collection, other.collection):
            return f"{host} covers a name that is assigned to another collection"
    return ""


def refusal(view: View, host: str, ownership: Ownership) -> str:
    """Return why a service may not have a host, whoever gave it the route; "" if it may.

    Services in the root collection may have any. A template that an administrator wrote may also
    have those that are assigned to nobody.
    """
    if ownership.collection == ROOT:
        return ""
    is_administrators = ownership == Ownership(
        collection=ownership.collection,
        api_account=ownership.api_account,
        kept_volumes=ownership.kept_volumes,
    )
    if is_administrators and assignment_of(view, host) is None:
        return ""
    return user_refusal(view, host, ownership.collection)

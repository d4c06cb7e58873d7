"""Finds the revisions of a stack, and deletes them with its last object. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from manager.store.git_sources import forget_deployments, stop_if_removed
from manager.store.tables import View
from proto.objects import StackRevision
from proto.parsing.names import NAMESPACE_LABEL

if TYPE_CHECKING:
    from manager.store.transaction import Transaction  # A worker never loads it.


def revisions_of(view: View, stack: str) -> list[StackRevision]:
    """Return the revisions of a stack, the newest first."""
    return sorted(view.stack_revisions.find("stack", stack), key=lambda row: -row.number)


def has_objects(view: View, stack: str) -> bool:
    """Tell whether any service, network, secret or config belongs to a stack."""
    tables = (view.services, view.networks, view.secrets, view.configs)
    return any(table.count("stack", stack) for table in tables)


def forget_removed_stack(tx: Transaction, labels: Mapping[str, str]) -> None:
    """Delete a stack's revisions if the removed object with these labels was its last one.

    Docker's client removes a stack one object at a time, so this is how a stack ends.
    """
    stack = labels.get(NAMESPACE_LABEL)
    if stack:
        stop_if_removed(tx, stack)
    if stack and not has_objects(tx, stack):
        forget_deployments(tx, stack)
        delete_revisions(tx, stack)


def delete_revisions(tx: Transaction, stack: str) -> None:
    """Delete the revisions of a stack that is gone. The table of its project's paths stays."""
    revisions = revisions_of(tx, stack)
    if any(revision.project for revision in revisions):
        from manager.store.stacks.folders import keep_table  # noqa: PLC0415 -- only for projects

        keep_table(tx, revisions)
    for revision in revisions:
        tx.delete(StackRevision, revision.id)

"""Moves a stack to another collection together with its git source and its previews."""

from __future__ import annotations

import contextlib

from msgspec.structs import replace

from manager.access.caller import Caller, caller_of
from manager.access.places import collection_exists
from manager.access.resolve import rights_of_account
from manager.control.access.collections import remove_collection
from manager.control.stacks.holders import require_source_rights
from manager.control.stacks.moving.hosts import assign_hosts, list_served, refuse_stopped
from manager.control.stacks.moving.move import Move
from manager.control.stacks.moving.stack import move_stack
from manager.git import accounts, previews
from manager.git.deployments import wake
from manager.proxy.domains import user_refusal
from manager.store import Transaction
from manager.store.git_sources import cancel_deployment, get_source, list_deployments, list_previews
from manager.trust.review import Review
from proto.deployments.gitwire import RETRY, RUNNING
from proto.errors import PreconditionError
from proto.objects import DomainAssignment, StackSource


def move_with_source(tx: Transaction, stack: str, target: str, review: Review | None) -> Move:
    """Move a stack, whether it follows git or not; raises as `move_stack`."""
    source, served = get_source(tx, stack), list_served(tx)
    move = move_stack(tx, stack, target, review)
    if source is not None and source.parent:
        raise PreconditionError(f"stack {stack} is a preview: move stack {source.parent} instead")
    if source is not None and source.collection != target:
        require_source_rights(tx, source)
        hosts = (source.spec.host, source.spec.preview_domain)
        assign_hosts(tx, move, [h for h in hosts if not user_refusal(tx, h, source.collection)])
        _move_source(tx, source, target)
        move.moved.append("git source")
        for preview in list_previews(tx, stack):
            if not preview.ending_since:
                move.warnings += _move_preview(tx, preview, target, review).warnings
                move.moved.append(f"preview {preview.id}")
        require_source_rights(tx, get_source(tx, stack) or source)
    refuse_stopped(tx, move, served)
    return move


def _move_source(tx: Transaction, source: StackSource, target: str) -> None:
    account = tx.accounts.get(source.account_id)
    if account is not None and source.owns_account:
        tx.update(replace(account, default_collection=target))
        for grant in list(tx.grants.find("subject_id", account.id)):
            if (grant.role_id, grant.collection) == (accounts.ROLE, source.collection):
                tx.update(replace(grant, collection=target))
    elif account is not None:
        rights_of_account(tx, account, is_task=True).require("stack.deploy", target)
    # A commit that is being built would go to the former collection, so it starts again.
    is_running = any(row.state == RUNNING for row in list_deployments(tx, source.id))
    pending = source.pending or (RETRY if is_running else "")
    cancel_deployment(tx, source.id, "the stack was moved")
    tx.update(replace(get_source(tx, source.id) or source, collection=target, pending=pending))
    wake(tx, source.parent or source.id)


def _move_preview(tx: Transaction, preview: StackSource, above: str, review: Review | None) -> Move:
    """Give a preview a collection like its former one, below that of its parent."""
    target, former = previews.name_collection(above, preview.id), preview.collection
    row, caller = tx.collections.get(former), caller_of(tx)
    assert caller is not None
    if target != former and collection_exists(tx, target):
        raise PreconditionError(f"collection {target} is in the way of a preview: remove it first")
    accounts.ensure_collection(tx, target, "" if row is None else row.description)
    if row is not None and (created := tx.collections.get(target)) is not None:
        tx.update(replace(created, quota=row.quota))
    for domain in list(tx.table(DomainAssignment)):
        if domain.collection == former:
            tx.update(replace(domain, collection=target))
    tx.caller = own = Caller(lambda: caller.rights, target)
    own.authored = caller.authored
    move = move_stack(tx, preview.id, target, review)
    _move_source(tx, preview, target)
    tx.caller = None  # Its collection is the cluster's business, as it was at its creation.
    with contextlib.suppress(PreconditionError):  # It stays with what others have put into it.
        remove_collection(tx, former, leaves_volumes=True)
    tx.caller = caller
    return move

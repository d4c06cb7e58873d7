"""Puts the objects of a transaction into collections, and checks them against its caller. Pure.

These checks run within the transaction, on the very rows that it stores. So it makes no difference
whether a spec comes from a create, an update, a rollback or a stack, and nothing can change between
the check and the write. Without a caller, objects keep their collections and new ones go to `/`.
`specs/authorization.py` does the same for the specs of services.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

import msgspec

from manager.access.caller import Caller, caller_of, rights_in
from manager.access.places import (
    asked_collection,
    checked_collection,
    collection_of_service,
    find_former_collection,
    is_foreign_private,
    place_of,
    private_owner,
    stack_collections,
)
from manager.access.rights import Rights
from manager.store import View
from manager.store.git_sources import has_previews
from manager.store.stacks.revisions import forget_removed_stack
from proto.access.collections import COLLECTION_LABEL, ROOT, ancestors
from proto.errors import InvariantViolationError, NameConflictError, PreconditionError
from proto.objects import (
    Collection,
    Config,
    File,
    FileSpec,
    Network,
    NetworkSpec,
    Secret,
    Service,
    contents_of,
    with_contents,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.text import quoted

if TYPE_CHECKING:
    from manager.store import Transaction

# ruff: noqa: PLC0415 -- Workers load this module with the checks of networks.

replace = msgspec.structs.replace


def collection_of_new(view: View, caller: Caller, kind: str, labels: Mapping[str, str]) -> str:
    """Return the collection of a new object: the one asked for, its stack's, or the default."""
    stack = _joined_stack(view, caller.rights, kind, labels, {})
    asked = asked_collection(view, caller.requested, labels)
    if not asked and len(stack) == 1:
        _refuse_private(view, caller.rights, labels[NAMESPACE_LABEL], stack[0])
        asked = stack[0]
    elif not asked and not stack and labels.get(NAMESPACE_LABEL):
        asked = find_former_collection(view, caller.rights, labels[NAMESPACE_LABEL])
    return checked_collection(view, caller.rights, asked, f"{kind}.create")


def _refuse_private(view: View, rights: Rights, stack: str, collection: str) -> None:
    """Reject an implicit choice of another user's collection: anybody can take a stack's name."""
    if is_foreign_private(view, rights, collection):
        raise PreconditionError(
            f"stack {quoted(stack)} is in the private collection {collection}, whose owner can "
            "read its secrets: choose another name, or name a collection with --collection"
        )


def collection_of_changed(
    view: View,
    caller: Caller,
    kind: str,
    present: str,
    *,
    old: Mapping[str, str],
    new: Mapping[str, str],
) -> str:
    """Return the collection of an object whose labels change from `old` to `new`.

    It moves if the request names another collection, or changes the label. A label that it has had
    all along moves nothing. A move takes the rights to remove it here and to create it there.
    """
    rights = caller.rights
    _joined_stack(view, rights, kind, new, old)
    is_relabelled = new.get(COLLECTION_LABEL) != old.get(COLLECTION_LABEL)
    asked = asked_collection(view, caller.requested, new if is_relabelled else {})
    if asked in {"", present}:
        return present
    rights.require(f"{kind}.remove", present)
    if kind == "secret":
        rights.require("secret.use", present)  # The caller may be able to mount it where it goes.
    return checked_collection(view, rights, asked, f"{kind}.create")


def _joined_stack(
    view: View, rights: Rights, kind: str, labels: Mapping[str, str], former: Mapping[str, str]
) -> tuple[str, ...]:
    """Return the collections of the stack that an object joins, if the caller may add to it."""
    stack = labels.get(NAMESPACE_LABEL, "")
    if not stack or stack == former.get(NAMESPACE_LABEL):
        return ()
    collections = stack_collections(view, stack)
    if not all(rights.allows(f"{kind}.create", path) for path in collections):
        raise NameConflictError("stack", stack)
    return collections


def placed(view: View, kind: str, spec: NetworkSpec | FileSpec) -> str:
    """Check a new network, secret or config, and return its collection."""
    caller = caller_of(view)
    if caller is None:
        return ROOT
    collection = collection_of_new(view, caller, kind, spec.labels)
    _check_spec(caller.rights, collection, spec)
    return collection


def with_spec[R: (Network, Secret, Config)](
    view: View, kind: str, row: R, spec: NetworkSpec | FileSpec
) -> R:
    """Check a change of a network, secret or config; return it with the spec, in its collection."""
    caller, collection = caller_of(view), row.collection
    if caller is not None:
        collection = collection_of_changed(
            view, caller, kind, collection, old=row.spec.labels, new=spec.labels
        )
        if spec != row.spec or collection != row.collection:
            _check_spec(caller.rights, collection, spec)
    return replace(row, spec=spec, collection=collection)


def _check_spec(rights: Rights, collection: str, spec: NetworkSpec | FileSpec) -> None:
    if rights.is_admin:
        return
    from manager.access.allowlist import require_host_access
    from manager.access.servicelist import CLUSTER_OBJECTS

    # The ingress network serves all collections.
    is_shared = isinstance(spec, NetworkSpec) and spec.is_ingress
    require_host_access(rights, ROOT if is_shared else collection, CLUSTER_OBJECTS.violations(spec))


def require_on_named(view: View, row: Service | Network | File, verb: str) -> None:
    """Check that a deployment may change an object that it has found by its name.

    Raises:
        NameConflictError: the caller may not see it, and learns only that the name is taken.
        DeniedError: the caller sees it, but lacks the action.
    """
    caller = caller_of(view)
    assert isinstance(row, Service | Network | Secret | Config)
    if caller is not None and (place := place_of(view, row)):
        kind, collection = place
        if not caller.rights.knows(kind, collection):
            raise NameConflictError(kind, row.spec.name)
        caller.rights.require(f"{kind}.{verb}", collection, f"{kind} {quoted(row.spec.name)}")


def knows_stack(view: View, stack: str) -> bool:
    """Tell whether the caller may see all objects of a stack, if it has any."""
    rights = rights_in(view)
    return rights.is_admin or all(
        rights.knows("stack", path) for path in stack_collections(view, stack)
    )


def require_on_stack(view: View, stack: str, action: str) -> None:
    """Check that the caller has an action on all collections in which a stack has objects.

    Raises:
        NameConflictError: the caller may not see the stack, and learns only that the name is taken.
        DeniedError: the caller sees it, but lacks the action.
    """
    if not knows_stack(view, stack):
        raise NameConflictError("stack", stack)
    rights = rights_in(view)
    for path in () if rights.is_admin else stack_collections(view, stack):
        rights.require(action, path, f"stack {quoted(stack)}")


def check_deployment_place(view: View, stack: str) -> None:
    """Reject a deployment that would go into another user's private collection unasked."""
    caller = caller_of(view)
    if caller is not None and not caller.requested:
        for path in stack_collections(view, stack):
            _refuse_private(view, caller.rights, stack, path)


def describe_former_place(view: View, stack: str) -> list[str]:
    """Say so if a new stack goes unasked to another collection than the caller's default."""
    caller = caller_of(view)
    if caller is None or caller.requested or stack_collections(view, stack):
        return []
    former = find_former_collection(view, caller.rights, stack)
    note = f"stack {stack} goes to collection {former}, which has its volumes or variables"
    return [] if former in {"", caller.rights.default_collection} else [note]


def finish_admission(tx: Transaction) -> None:
    """Check a transaction as a whole, and create the private collections that it uses first.

    Raises:
        DeniedError: it exceeds a quota, or removes a service that the caller may not remove.
    """
    caller = caller_of(tx)
    if caller is None:
        return
    services: list[tuple[Service | None, Service | None]] = []
    for change in tx.to_changes():
        old, new = change.old, change.new
        if isinstance(old, Service | None) and isinstance(new, Service | None):
            _check_service_change(caller, old, new)
            services.append((old, new))
        if isinstance(old, Service | Network | Secret | Config):
            forget_removed_stack(tx, old.spec.labels)  # It may have lost its stack's label.
        place = None if new is None else place_of(tx, new)
        if place is not None and place[1] != ROOT:
            note_use(tx, place[1])
    if services and len(tx.collections):
        from manager.access.quotas import check_services

        check_services(tx, services)
    if services and has_previews(tx):
        from manager.control.displacing import displace_for_services

        displace_for_services(tx, services)


def _check_service_change(caller: Caller, old: Service | None, new: Service | None) -> None:
    if new is None:
        assert old is not None
        if old.run_of:
            return  # It goes with its service, or at the request of one who may update that.
        what = f"service {quoted(old.spec.name)}"
        caller.rights.require("service.remove", collection_of_service(old), what)
    elif new.spec.name not in caller.authored and (
        # New contents of a file reach all services that use it, whoever may change those.
        old is None or with_contents(old.spec, contents_of(new.spec)) != new.spec
    ):
        raise InvariantViolationError(f"the spec of service {new.id} has bypassed its checks")


def note_use(tx: Transaction, collection: str) -> None:
    """Store the private collection that a path is in, if this is its first use."""
    for path in ancestors(collection):
        if path not in tx.collections and (owner_id := private_owner(tx, path)):
            tx.create(Collection(id=path, owner_id=owner_id))

"""The collection of each object of the cluster, and the one that a request asks for. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import chain

from manager.access.rights import Rights
from manager.store import View
from manager.store.git_sources import get_source
from proto.access.collections import (
    BUILT_IN_COLLECTIONS,
    COLLECTION_LABEL,
    PRIVATE,
    ROOT,
    SHARED,
    SYSTEM,
    ancestors,
    collection_of_node,
    is_within,
    parent_of,
    parse_collection,
    private_collection,
)
from proto.errors import InvalidError, NotFoundError, PreconditionError
from proto.objects import (
    Account,
    Config,
    ImageTag,
    LocalVolume,
    Network,
    Node,
    NodeAvailability,
    NodeRole,
    NodeState,
    Object,
    ReplicatedVolume,
    Secret,
    Service,
    StackVariables,
    Task,
    ownership_of,
    spec_version_id,
)
from proto.parsing.names import NAMESPACE_LABEL

_KINDS: Mapping[str, type[Object]] = {
    "service": Service,
    "task": Task,
    "network": Network,
    "secret": Secret,
    "config": Config,
    "node": Node,
}
_NOUNS = {ImageTag: "image", **{kind: noun for noun, kind in _KINDS.items()}}


def is_access_used(view: View) -> bool:
    """Tell whether the cluster has an account or a collection of its own."""
    return bool(len(view.accounts) or len(view.collections))


def default_node_collections(view: View, demoted: Iterable[Node] = ()) -> tuple[str, ...]:
    """Return the collections on whose own nodes users have the role Scheduler without a grant.

    The managers in `demoted` are taken to be workers already.
    """
    settings = view.access_settings
    shared = (SHARED,) if settings.schedules_on_shared else ()
    workers = chain(view.nodes.find("is_worker", True), demoted)
    is_alone = settings.schedules_on_shared and not any(_counts(view, row) for row in workers)
    return (*shared, SYSTEM) if settings.schedules_on_managers or is_alone else shared


def _counts(view: View, worker: Node) -> bool:
    """Tell whether a worker keeps users' tasks off the managers.

    It counts from its first session on, so that tasks which leave the managers have a node. It
    still counts when it is down: an outage must not put users' code beside the cluster's keys.
    """
    if not worker.description.hostname:
        return False
    was_manager = worker.demoted_at or worker.role is NodeRole.MANAGER
    is_active = worker.spec.availability is NodeAvailability.ACTIVE
    # A state from before the demotion may be stale. A live node's new certificate updates its row.
    is_ready = worker.status.state is NodeState.READY and worker.updated_at != worker.demoted_at
    is_new = worker.status.state is NodeState.UNKNOWN and not worker.description.engine.version
    if is_new or worker.unreachable or (was_manager and not (is_active and is_ready)):
        # A dead or drained manager is demoted in order to be removed, so it changes nothing.
        # Nor does a worker that is unreachable or not tested yet, which could not take the tasks.
        managers = view.nodes.find("is_worker", False)
        return not any(row.is_open and collection_of_node(row) == SYSTEM for row in managers)
    return True


def collection_exists(view: View, path: str) -> bool:
    """Tell whether a collection exists. A user's private one does before its first use, too."""
    if path in BUILT_IN_COLLECTIONS or path in view.collections:
        return True
    return private_owner(view, path) != ""


def own_collection(account: Account) -> str:
    """Return the path of a user's private collection; "" for a service account."""
    return "" if account.is_service else account.own_collection or private_collection(account.name)


def private_owner(view: View, path: str) -> str:
    """Return the ID of the user after whom a path is named; "" if there is none."""
    name = path.rpartition("/")[2]
    named = view.accounts.find("name", name) if parent_of(path) == PRIVATE else ()
    return next((row.id for row in named if own_collection(row) == path), "")


def missing_collection(path: str) -> NotFoundError:
    """Return the error for a collection that does not exist."""
    return NotFoundError("collection", path, f"collection {path} not found")


def collection_of_service(service: Service) -> str:
    """Return the collection of a service."""
    ownership = service.spec.task.ownership
    return ROOT if ownership is None else ownership.collection


def collection_of_task(view: View, task: Task) -> str:
    """Return the collection of a task, which keeps its own while its service is being moved."""
    row = view.spec_versions.get(spec_version_id(task.service_id, task.spec_version))
    if row is not None:
        return ownership_of(row.spec.task).collection
    service = view.services.get(task.service_id)
    return ROOT if service is None else collection_of_service(service)


def place_of(view: View, row: Object) -> tuple[str, str] | None:
    """Return the kind of an object as actions name it, and its collection; None if it has none."""
    match row:
        case Service():
            return "service", collection_of_service(row)
        case Task():
            return "task", collection_of_task(view, row)
        case Node():
            return "node", collection_of_node(row)
        case Network() | Secret() | Config() | ImageTag():
            return _NOUNS[type(row)], row.collection
        case _:
            return None


def asked_collection(view: View | None, parameter: str, labels: Mapping[str, str]) -> str:
    """Return the collection that a request names; "" if it names none.

    The parameter wins over the label, so that one compose file can be deployed anywhere. The label
    means nothing in a cluster that does not use access control, as in earlier versions.

    Raises:
        InvalidError: the path is malformed.
    """
    if parameter:
        return parse_collection(parameter)
    label = labels.get(COLLECTION_LABEL, "")
    return parse_collection(label) if label and view is not None and is_access_used(view) else ""


def checked_collection(view: View | None, rights: Rights, asked: str, action: str) -> str:
    """Return the collection for a new object: the one that was asked for, or the default.

    Raises:
        DeniedError: the caller lacks the action there, whether the collection exists or not.
        NotFoundError: it does not exist.
        InvalidError: the caller has named none and has no default.
    """
    path = asked or rights.default_collection
    if not path:
        raise InvalidError(
            f"{rights.name} has no default collection: name one with --collection, or with the "
            f"label {COLLECTION_LABEL}; an administrator sets a default with swarm service-account "
            f"update --default-collection PATH {rights.name}"
        )
    rights.require(action, path)
    if path != ROOT and (view is None or not collection_exists(view, path)):
        raise missing_collection(path)
    return path


def stack_collections(view: View, stack: str) -> tuple[str, ...]:
    """Return the collections of a stack's objects and its git source, sorted; () if it has none."""
    found = {collection_of_service(row) for row in view.services.find("stack", stack)}
    for table in (view.networks, view.secrets, view.configs):
        found.update(row.collection for row in table.find("stack", stack))
    if (source := get_source(view, stack)) is not None:
        found.add(source.collection)
    # An earlier version may have left the revisions of a stack without its objects.
    return tuple(sorted(found)) or ((ROOT,) if view.stack_revisions.count("stack", stack) else ())


def collections_of_named(view: View, kind: str, row_id: str, name: str) -> tuple[str, ...]:
    """Return the collections of the objects with an ID, or without one with a name."""
    if kind == "stack":
        return stack_collections(view, name or row_id)
    if kind not in _KINDS:
        return ()
    table = view.table(_KINDS[kind])
    rows: list[Object | None] = [table.get(row_id)]
    if not row_id and kind != "task":
        rows += table.find("name", name)
    if kind == "node" and not row_id:
        rows += view.nodes.find("hostname", name)
    places = (place_of(view, row) for row in rows if row is not None)
    return tuple(sorted({place[1] for place in places if place is not None}))


def find_former_collection(view: View, rights: Rights, stack: str) -> str:
    """Return where a new stack's volumes are, or else its variables; "" if the caller has none.

    Anybody can leave some under any name, so another user's private collection does not count.

    Raises:
        PreconditionError: several collections have them, and none is the caller's default.
    """
    variables = {
        row.collection
        for row in view.table(StackVariables)
        if row.id.split(" ")[1] == stack
        if not row.secrets or rights.allows("secret.use", row.collection)
    }
    for found in (list_volume_collections(view, stack), variables):
        paths = [
            path
            for path in sorted(found)
            if rights.allows("stack.deploy", path) and collection_exists(view, path)
            if not is_foreign_private(view, rights, path)
        ]
        if rights.default_collection in paths:
            return rights.default_collection
        if len(paths) > 1:
            raise PreconditionError(
                f"stack {stack} has left data in {' and '.join(paths)}: name one with --collection"
            )
        if paths:
            return paths[0]
    return ""


def list_volume_collections(view: View, stack: str) -> set[str]:
    """Return the collections of the volumes that a stack's removed services have left."""
    volumes = view.table(LocalVolume)
    removed = (
        name
        for name in volumes.keys("service")
        if name.startswith(f"{stack}_") and not view.services.count("name", name)
    )
    local = (row for name in removed for row in volumes.find("service", name) if not row.removal)
    replicated = (
        row
        for row in view.table(ReplicatedVolume)
        if not row.is_removed and row.labels.get(NAMESPACE_LABEL) == stack
    )
    # An external volume may be in a collection that the stack never was in.
    homes = {r.collection for r in local if any(b.collection == r.collection for b in r.bindings)}
    return homes | {row.collection for row in replicated}


def is_foreign_private(view: View, rights: Rights, collection: str) -> bool:
    """Tell whether a collection is another user's own, on which the caller has no grant."""
    return any(
        private_owner(view, path) not in {"", rights.account_id}
        and not any(is_within(granted, path) for granted in rights.inherited)
        for path in ancestors(collection)
    )

"""Checks a service's new spec against its author, and gives its template an ownership. Pure.

Whoever changes a template chooses the code that runs with all that the template refers to. So the
whole template is checked then, not only the difference. Other changes, such as scaling, need no
rights on what the template has.
"""

from __future__ import annotations

from collections.abc import Container

import msgspec

from manager.access.actions import HOST_ACCESS, SCHEDULE
from manager.access.allowlist import label_violations, require_host_access
from manager.access.caller import Caller, caller_of
from manager.access.resolve import rights_of_account
from manager.access.rights import Rights, denial
from manager.access.servicelist import CLUSTER_OBJECTS
from manager.allocator.endpoints import network_of
from manager.control.admission import collection_of_changed, collection_of_new
from manager.control.file_references import with_file_ids
from manager.control.images.access import check_image_use
from manager.control.service_changes import completed_spec
from manager.store import View
from proto.collections import API_ACCOUNT_LABEL, ROOT
from proto.errors import InvalidError, NotFoundError
from proto.objects import (
    PREDEFINED_NETWORKS,
    Config,
    Network,
    Ownership,
    Secret,
    ServiceSpec,
    TaskSpec,
    ownership_of,
    with_ownership,
)
from proto.text import quoted

replace = msgspec.structs.replace
_UNRESTRICTED = Ownership()


def authored(
    view: View, spec: ServiceSpec, former: ServiceSpec | None = None, *, is_rollback: bool = False
) -> ServiceSpec:
    """Return a spec with the ownership that it gets from the transaction's caller.

    Args:
        view: the state of the cluster.
        spec: the new spec, whose references need not be complete.
        former: the service's spec until now; None if the service is new.
        is_rollback: whether `spec` is a stored one; its labels then move nothing.

    Raises:
        DeniedError: the caller lacks a permission.
        NotFoundError: a collection or network does not exist, or the caller may not see it.
        InvalidError: the same for a secret, config or service account.
    """
    caller = caller_of(view)
    kept = None if former is None else former.task.ownership
    if caller is None:
        _account_of(view, None, spec.task)
        return with_ownership(spec, kept)
    rights, collection = (
        caller.rights,
        collection_of_spec(view, caller, spec, former, is_rollback=is_rollback),
    )
    caller.authored.add(spec.name)
    if not rights.is_admin and not is_rollback:
        spec = _completed(view, spec, former)
    elif kept is not None and former is not None and not is_rollback:
        spec = completed_spec(view, spec, former)
    if former is not None and collection == ownership_of(former.task).collection:
        unchanged = with_ownership(spec, kept)
        if unchanged.task == former.task:
            labels = dict(spec.labels.items() - former.labels.items())
            require_host_access(rights, collection, sorted(label_violations(labels)))
            return unchanged
    if rights.is_admin:
        stored = spec.task if is_rollback else None if former is None else former.task
        ownership = _by_administrator(spec.task, stored, collection)
    else:
        ownership = _by_user(view, rights, spec, collection)
    ownership = replace(ownership, api_account=_account_of(view, rights, spec.task))
    return with_ownership(spec, None if ownership == _UNRESTRICTED else ownership)


def collection_of_spec(
    view: View,
    caller: Caller,
    spec: ServiceSpec,
    former: ServiceSpec | None,
    *,
    is_rollback: bool = False,
) -> str:
    """Return the collection that a service has with a new spec; raises as `authored`."""
    if former is None:
        return collection_of_new(view, caller, "service", spec.labels)
    present = ownership_of(former.task).collection
    caller.rights.require("service.update", present, f"service {quoted(former.name)}")
    if is_rollback:
        return present
    return collection_of_changed(
        view, caller, "service", present, old=former.labels, new=spec.labels
    )


def _completed(view: View, spec: ServiceSpec, former: ServiceSpec | None) -> ServiceSpec:
    """Complete the references of a spec, to which hidden objects are missing ones."""
    known = {attachment.target for attachment in former.task.networks} if former else set()
    for attachment in spec.task.networks:
        if shown_network(view, attachment.target, known) is None:
            raise NotFoundError("network", attachment.target)
    if former is None:
        return with_file_ids(view, spec)
    return completed_spec(view, spec, former)


def shown_network(view: View, target: str, known: Container[str] = ()) -> Network | None:
    """Return the network with an ID or name if the caller may see it, or its ID is `known`."""
    try:
        network = network_of(view, target)
    except NotFoundError:
        return None
    is_shown = network.id in known or network.id in PREDEFINED_NETWORKS or view.shows(network)
    return network if is_shown else None


def _by_user(view: View, rights: Rights, spec: ServiceSpec, collection: str) -> Ownership:
    """Check a whole spec, and return what its author may use on the nodes."""
    require_host_access(rights, collection, CLUSTER_OBJECTS.violations(spec))
    container = spec.task.container
    check_image_use(view, rights, container)
    for attachment in spec.task.networks:
        if attachment.target not in PREDEFINED_NETWORKS:
            _require_use(view, rights, "network.connect", shown_network(view, attachment.target))
    for secret in container.secrets:
        _require_use(view, rights, "secret.use", view.secrets.get(secret.secret_id))
    for config in container.configs:
        _require_use(view, rights, "config.use", view.configs.get(config.config_id))
    if any(mount.type == "volume" for mount in container.mounts):
        rights.require("volume.use", collection)
    nodes = rights.collections(SCHEDULE)
    if not nodes and not (rights.has_default_nodes and rights.exact):
        raise denial(rights.name, SCHEDULE, "any collection")
    return Ownership(
        collection=collection,
        nodes=nodes,
        has_default_nodes=rights.has_default_nodes,
        volumes=rights.collections("volume.use"),
        images=rights.collections("image.use"),
        has_host_access=rights.allows(HOST_ACCESS, collection),
    )


def _require_use(
    view: View, rights: Rights, action: str, row: Network | Secret | Config | None
) -> None:
    kind = action.partition(".")[0]
    if row is None or not view.shows(row):
        # Another author has added it. The service's spec shows it, but not its collection.
        raise denial(rights.name, action, f"a {kind} that the service has: remove it from the spec")
    rights.require(action, row.collection, f"{kind} {quoted(row.spec.name)}")


def _by_administrator(task: TaskSpec, stored: TaskSpec | None, collection: str) -> Ownership:
    """Lift only those restrictions of a user's template whose subject an administrator changes.

    Otherwise a forced update would let the template use any node, volume and cached image.
    """
    if stored is None:
        return Ownership(collection=collection)
    ownership = replace(ownership_of(stored), collection=collection)
    if task.placement.constraints != stored.placement.constraints:
        ownership = replace(ownership, nodes=(ROOT,), has_default_nodes=False)
    if task.container.mounts != stored.container.mounts:
        ownership = replace(ownership, volumes=(ROOT,), has_host_access=True)
    if task.container.image != stored.container.image:
        ownership = replace(ownership, images=(ROOT,))
    return ownership


def _account_of(view: View, rights: Rights | None, task: TaskSpec) -> str:
    """Return the ID of the service account that a template names, if the author may attach it."""
    name = task.container.labels.get(API_ACCOUNT_LABEL, "")
    if not name:
        return ""
    account = next(view.accounts.find("name", name), None)
    if account is None or not account.is_service or rights is None:
        raise InvalidError(
            f"service account {quoted(name)} not found: an administrator creates one with swarm "
            "service-account create"
        )
    for action, path in rights.lacking_of(rights_of_account(view, account, is_task=True)):
        # The path could be that of a collection which the author may not see.
        where = f"collection {path}" if rights.knows("collection", path) else "a collection"
        raise denial(rights.name, action, f"{where}, which service account {account.name} has")
    return account.id

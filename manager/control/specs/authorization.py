"""Checks a service's new spec against its author, and gives its template an ownership. Pure.

Whoever changes a template chooses the code that runs with all that the template refers to. So the
whole template is checked then, not only the difference. Other changes, such as scaling, need no
rights on what the template has.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator
from typing import TYPE_CHECKING

import msgspec

from manager.access.actions import HOST_ACCESS, SCHEDULE
from manager.access.backupcommands import require_backup_commands
from manager.access.caller import Caller, caller_of, rights_in
from manager.access.places import is_foreign_private
from manager.access.resolve import rights_of_account
from manager.access.rights import Rights, denial
from manager.access.values import restore_values
from manager.allocator.endpoints import network_of
from manager.control.admission import collection_of_changed, collection_of_new
from manager.control.images.access import check_image_use
from manager.control.specs import routes
from manager.control.specs.file_references import with_file_ids
from manager.control.specs.service_changes import completed_spec
from manager.store import View
from manager.store.services.overlap import has_overlap
from proto.access.collections import API_ACCOUNT_LABEL, ROOT
from proto.errors import InvalidError, NotFoundError, PreconditionError
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    PREDEFINED_NETWORKS,
    Config,
    LocalVolume,
    Network,
    Ownership,
    RegistryAuth,
    Secret,
    Service,
    ServiceSpec,
    TaskSpec,
    TrustPolicy,
    VolumeContent,
    contents_of,
    file_version_id,
    ownership_of,
    with_ownership,
)
from proto.services.choices import UPDATE_ON_PUSH, UPDATE_POLL
from proto.text import quoted
from scheduler.equivalence import normalize_template
lazy from manager.access.allowlist import label_violations, require_host_access
lazy from manager.access.servicelist import CLUSTER_OBJECTS, find_lacking_action

if TYPE_CHECKING:
    from manager.trust.review import Review

replace = msgspec.structs.replace
_UNRESTRICTED = Ownership()


def authored(
    view: View,
    spec: ServiceSpec,
    former: ServiceSpec | None = None,
    *,
    is_rollback: bool = False,
    review: Review | None = None,
    auth_for: Callable[[ServiceSpec], RegistryAuth | None] = lambda _spec: None,
    defers_conflicts: bool = False,
    is_unbuilt: bool = False,
) -> ServiceSpec:
    """Return a spec with the ownership that it gets from the transaction's caller.

    Under an image policy, it also has the digest that was checked.

    Args:
        view: the state of the cluster.
        spec: the new spec, whose references need not be complete.
        former: the service's spec until now; None if the service is new.
        is_rollback: whether `spec` is a stored one; its labels then move nothing.
        review: the checks of the request's images. Without it, no policy admits a new image.
        auth_for: returns the registry credentials that the service has with a spec.
        defers_conflicts: whether the caller checks later that no other service has its routes.
        is_unbuilt: whether this is a dry run before the image exists, so no policy can judge it.

    Raises:
        DeniedError: the caller lacks a permission, or a policy does not admit the image.
        NotFoundError: a collection or network does not exist, or the caller may not see it.
        InvalidError: the same for a secret, config or service account.
    """
    if not is_rollback:
        spec = restore_values(view, spec, former)
    if any(mount.volume_labels or mount.is_unwritten for mount in spec.task.container.mounts):
        from manager.store.volumes.unwritten import settle_mounts  # noqa: PLC0415 -- only then

        spec = settle_mounts(view, spec, former, has_overlap)
    owned = _owned(view, spec, former, is_rollback=is_rollback)
    is_restricted = owned.task.ownership is not None and bool(owned.task.container.mounts)
    if is_restricted and any(node.kept_volumes for node in view.nodes):
        from manager.control.specs.manager_mounts import check_kept_mounts  # noqa: PLC0415 -- only then

        check_kept_mounts(view, owned, former)
    routes.admit_routes(view, owned, former)
    if not defers_conflicts:
        routes.refuse_conflicts(view, owned, former)
    if is_unbuilt or not len(view.table(TrustPolicy)):
        return owned
    from manager.trust.review import Review  # noqa: PLC0415 -- only with policies

    return (review or Review()).admit(view, owned, former, auth_for(owned))


def _owned(
    view: View, spec: ServiceSpec, former: ServiceSpec | None, *, is_rollback: bool
) -> ServiceSpec:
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
        is_restricted = kept is not None or not rights.is_admin
        if is_restricted and not is_rollback:
            unchanged = _keep_spelling(unchanged, former.task)
        is_relabelled = not rights.is_admin and spec.labels != former.labels
        # Whoever makes a service follow its tag can then choose its code with a push.
        follows = UPDATE_ON_PUSH.of(spec.labels) == "true" != UPDATE_ON_PUSH.of(former.labels)
        follows |= bool(UPDATE_POLL.of(spec.labels)) and not UPDATE_POLL.of(former.labels)
        changes_code = is_relabelled and (follows or _reads_labels(view, former))
        if unchanged.task == former.task and not changes_code:
            labels = dict(spec.labels.items() - former.labels.items())
            require_host_access(rights, collection, sorted(label_violations(labels)))
            return unchanged
    if not is_rollback:
        _refuse_private_volumes(view, rights, spec, former, collection)
    if rights.is_admin:
        # Only a stored spec has an ownership: a stack's rollback creates a pruned service again.
        is_stored = is_rollback or (former is None and spec.task.ownership is not None)
        stored = spec.task if is_stored else None if former is None else former.task
        ownership = _by_administrator(view, spec.task, stored, collection)
    else:
        ownership = _by_user(view, rights, spec, collection)
        _check_backup_commands(rights, spec, former, collection)
    ownership = replace(
        ownership,
        api_account=_account_of(view, rights, spec.task),
        kept_volumes=()
        if former is None
        else _kept_volumes(view, rights, spec.task, former, collection),
    )
    return with_ownership(spec, None if ownership == _UNRESTRICTED else ownership)


def _refuse_private_volumes(
    view: View, rights: Rights, spec: ServiceSpec, former: ServiceSpec | None, collection: str
) -> None:
    """Anybody can create a volume first, and wait for a service with wide rights to fill it."""
    known = volume_names(former.task) if former else set()
    for name in sorted(volume_names(spec.task) - known):
        for row in view.table(LocalVolume).find("name", name):
            if (
                row.collection != collection
                and row.content is not VolumeContent.MISSING
                and rights.allows("volume.use", row.collection)
                and is_foreign_private(view, rights, row.collection)
            ):
                raise PreconditionError(
                    f"volume {quoted(name)} is in the private collection {row.collection}, whose "
                    "owner can read it: choose another name, or move it with swarm volume update "
                    "--collection"
                )


def check_moved_spec(view: View, spec: ServiceSpec, former: ServiceSpec) -> None:
    """Deny the move of a service that the caller could not remove, and create where it goes."""
    rights, old, new = rights_in(view), ownership_of(former.task), ownership_of(spec.task)
    if not rights.is_admin and old.collection != new.collection:
        rights.require("service.remove", old.collection, f"service {quoted(spec.name)}")
        rights.require("service.create", new.collection)
        _by_user(view, rights, spec, new.collection)
        _check_backup_commands(rights, spec, former, new.collection)


def _check_backup_commands(
    rights: Rights, spec: ServiceSpec, former: ServiceSpec | None, collection: str
) -> None:
    """Deny commands in the labels of volumes, unless the service has them in this collection."""
    is_same = former is not None and ownership_of(former.task).collection == collection
    known = former.task.container.mounts if former and is_same else ()
    for mount in spec.task.container.mounts:
        labels = (old.volume_labels for old in known if old.source == mount.source)
        require_backup_commands(rights, collection, mount.volume_labels, next(labels, {}))


def _keep_spelling(spec: ServiceSpec, stored: TaskSpec) -> ServiceSpec:
    """Give a spec the stored template if its own means the same.

    A new ownership would replace the tasks, and the old one holds only for its author's text.
    """
    is_same = normalize_template(spec.task) == normalize_template(stored)
    return replace(spec, task=stored) if is_same else spec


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


def _reads_labels(view: View, spec: ServiceSpec) -> bool:
    """Tell whether a Go template may put the service's labels into its containers."""
    container = spec.task.container
    texts = [container.hostname, *container.env]
    for mount in container.mounts:
        texts += (mount.source, mount.target, *mount.volume_labels.values())
        texts += mount.volume_driver.options.values()
    for file_id, number in contents_of(spec).items():
        file = view.secrets.get(file_id) or view.configs.get(file_id)
        content = view.file_versions.get(file_version_id(file_id, number))
        if file is not None and file.spec.templating is not None and content is not None:
            texts.append(content.data.decode(errors="replace"))
    return any("{{" in text and "Labels" in text for text in texts)


def check_new_content(view: View, file_id: str) -> None:
    """Deny a new content of a file that a service with more rights than the caller would get.

    A secret or config may be the program that such a service runs.

    Raises:
        DeniedError: the message names the service only if the caller may see it.
    """
    rights = rights_in(view)
    for service in () if rights.is_admin else view.services:
        for spec in _coming_specs(service):
            if file_id in contents_of(spec) and (
                action := find_lacking_action(view, rights, spec.task)
            ):
                who = f"service {quoted(spec.name)}" if view.shows(service) else "another service"
                raise denial(
                    rights.name,
                    action,
                    f"{who}, which has more rights than you and would get the new content",
                )


def _coming_specs(service: Service) -> Iterator[ServiceSpec]:
    """Yield a service's spec, and the previous one while a failure can bring that back."""
    yield service.spec
    status = service.update_status
    is_open = status is None or status.state.is_active or status.state.is_paused
    if service.previous_spec and service.previous_spec_version != service.spec_version and is_open:
        yield service.previous_spec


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


def _by_administrator(
    view: View, task: TaskSpec, stored: TaskSpec | None, collection: str
) -> Ownership:
    """Lift only those restrictions of a user's template whose subject an administrator changes.

    Otherwise a forced update would let the template use any node, volume and cached image.
    """
    if stored is None:
        return Ownership(collection=collection)
    ownership = replace(ownership_of(stored), collection=collection)
    if task.placement.constraints != stored.placement.constraints:
        ownership = replace(ownership, nodes=(ROOT,), has_default_nodes=False)
    if task.container.mounts != stored.container.mounts:
        is_fenced = not ownership.reaches_nodes and view.feature_level == FEATURE_LEVEL
        ownership = replace(ownership, volumes=(ROOT,), has_host_access=True, is_fenced=is_fenced)
    if task.container.image != stored.container.image:
        ownership = replace(ownership, images=(ROOT,))
    return ownership


def _kept_volumes(
    view: View, rights: Rights, task: TaskSpec, former: ServiceSpec, collection: str
) -> tuple[tuple[str, str], ...]:
    """Let a service that is or was moved go on using the volumes that it still mounts."""
    before = ownership_of(former.task)
    sources = volume_names(task) & volume_names(former.task)
    mounted = {name for name in sources if "{{" not in name}
    for row in view.table(LocalVolume).find("service", former.name) if sources - mounted else ():
        if any(b.service_name == former.name and b.template in sources for b in row.bindings):
            mounted.add(row.name)
    kept = set(before.kept_volumes)
    if collection != before.collection and rights.allows("volume.use", before.collection):
        kept |= {(name, before.collection) for name in mounted}
    return tuple(sorted(pair for pair in kept if pair[0] in mounted and pair[1] != collection))


def volume_names(task: TaskSpec) -> set[str]:
    """Return the names of the volumes that a template mounts."""
    return {
        mount.source for mount in task.container.mounts if mount.type == "volume" and mount.source
    }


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

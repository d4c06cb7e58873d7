"""Compares a stack with its newest revision: whether it has changed or failed since. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from manager.health.judge import has_never_worked, is_paused_by_failure
from manager.store import View
from manager.store.git_sources import list_all_deployments
from manager.store.stacks.revisions import revisions_of
from manager.store.stacks.state import (
    StackState,
    decode_state,
    drop_kept_volumes,
    with_network_names,
)
from manager.store.tasks.completion import (
    find_final_failure,
    has_completed,
    is_global_run_due,
    is_server,
)
from proto.deployments.outcomes import DeploymentOutcome
from proto.objects import (
    Service,
    ServiceSpec,
    StackRevision,
    is_job,
    spec_version_id,
)
from proto.volumes.anonymous import has_named_volumes
from proto.volumes.hostpaths import unpin

FOUND = "changed outside a deployment"


def _compared(view: View, stack: str, known: StackState) -> Iterator[tuple[Service, bool]]:
    """Yield the services of a stack, and whether each has the tasks that a revision gives it."""
    for service in view.services.find("stack", stack):
        old = known.services.get(service.spec.name)
        new = with_network_names(view, service.spec)
        yield service, old is not None and has_same_tasks(old, new)


def is_rolled_back(service: Service) -> bool:
    """Tell whether a service's last update was rolled back."""
    return service.update_status is not None and service.update_status.state.is_rollback


def was_changed(view: View, stack: str, known: StackState) -> bool:
    """Tell whether Docker's client or `service update` has changed tasks since a revision.

    Scaling and the rollback of a failed update do not count.
    """
    return any(
        service.spec.name not in known.services or not (is_same or is_rolled_back(service))
        for service, is_same in _compared(view, stack, known)
    )


def was_reverted(view: View, stack: str) -> bool:
    """Tell whether a service has gone back from the version in its stack's newest revision."""
    if not any(map(is_rolled_back, view.services.find("stack", stack))):
        return False
    newest = next(iter(revisions_of(view, stack)), None)
    return newest is not None and any(
        is_rolled_back(service) and not is_same
        for service, is_same in _compared(view, stack, decode_state(newest.data))
    )


def is_failing(view: View, stack: str, known: StackState) -> bool:
    """Tell whether the update of a service to a revision was rolled back, or paused by failures."""
    return any(
        is_paused_by_failure(service) if is_same else is_rolled_back(service)
        for service, is_same in _compared(view, stack, known)
        if service.spec.name in known.services
    )


def has_failed(view: View, revision: StackRevision, *, is_replaced: bool = False) -> bool:
    """Tell whether a stack's newest revision has failed: an update, a migration or a new service.

    Once it `is_replaced`, a migration that has not completed yet counts too.
    """
    rows = list_all_deployments(view, revision.stack)
    rollout = next((r.rollout for r in rows if r.rollout and r.revision == revision.number), None)
    if rollout is not None and rollout.outcome is DeploymentOutcome.FAILED:
        return True
    known = decode_state(revision.data)
    if is_failing(view, revision.stack, known):
        return True
    for service, is_same in _compared(view, revision.stack, known):
        version = view.spec_versions.get(spec_version_id(service.id, service.spec_version))
        if not is_same or version is None:
            continue
        # The volumes of its image are added to a spec after the deployment.
        is_later = version.created_at > revision.created_at
        is_amended = is_later and has_named_volumes(service.spec.task.container)
        is_new = is_amended or version.created_at == revision.created_at
        is_unwatched = service.update_status is None and not is_job(service.spec.mode)
        if service.is_one_off:
            is_due = view.tasks.count("service_id", service.id) or is_global_run_due(view, service)
            is_cut_short = is_replaced and is_due and not has_completed(view, service)
            if (is_cut_short and not is_server(view, service)) or find_final_failure(view, service):
                return True
        elif is_new and is_unwatched and has_never_worked(view, service):
            return True
    return False


def history_of(view: View, stack: str) -> list[StackRevision]:
    """Return the revisions of a stack, the newest first; whether that one has failed is current."""
    rows = revisions_of(view, stack)
    if rows and has_failed(view, rows[0]):
        rows[0] = replace(rows[0], has_failed=True)
    return rows


def has_same_tasks(old: ServiceSpec, new: ServiceSpec) -> bool:
    """Tell whether the templates of two specs differ by a restart at most."""
    old, new = (drop_kept_volumes(unpin(spec)) for spec in (old, new))
    if any(m.volume_labels for spec in (old, new) for m in spec.task.container.mounts):
        from manager.store.volumes.anonymous import strip_names  # noqa: PLC0415 -- only then
        from manager.store.volumes.unwritten import mark_all_written  # noqa: PLC0415 -- only then

        old, new = (mark_all_written(strip_names(spec)) for spec in (old, new))
    return replace(old.task, force_update=new.task.force_update) == new.task

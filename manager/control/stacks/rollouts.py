"""Begins the record of a rollout with its deployment, and ends it with a rollback. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from manager.access.caller import rights_in
from manager.control.admission import require_on_stack
from manager.control.deployments.request import Deployment
from manager.control.stacks.outcomes import find_commit, iterate_good_revisions
from manager.control.stacks.progress import is_settled
from manager.control.stacks.revisions import Origin
from manager.control.stacks.verdicts import is_on_probation
from manager.health.judge import judge_replicas
from manager.store import Transaction, View
from manager.store.git_sources import (
    add_deployment,
    end_rollouts,
    forget_deployments,
    list_all_deployments,
)
from manager.store.stacks.revisions import has_objects, revisions_of
from proto.deployments.gitwire import DEPLOYED, FAILED
from proto.deployments.outcomes import DEPLOY, ROLLBACK, DeploymentOutcome, OnFailure
from proto.errors import PreconditionError
from proto.objects import GitDeployment, Rollout, Service
from proto.services.choices import is_stopped
from proto.text import printable

ERROR_CHARACTERS_MAX = 1_000


def check_on_failure(view: View, stack: str, on_failure: OnFailure) -> None:
    """Reject a rollback after a failure that the caller could not make.

    Raises:
        SwarmError: the caller may not roll the stack back.
    """
    if on_failure is OnFailure.ROLLBACK:
        require_on_stack(view, stack, "stack.rollback")


def begin_rollout(
    tx: Transaction, before: View, deployment: Deployment, origin: Origin
) -> GitDeployment | None:
    """Record a deployment that `tx` has applied to `before`; None if it has changed nothing."""
    stack = deployment.stack
    revision = next(iter(revisions_of(tx, stack)), None)
    if revision is None:
        forget_deployments(tx, stack)
        return None
    services = sorted(tx.services.find("stack", stack), key=lambda row: row.spec.name)
    changed = {row.id for row in services if _is_changed(before.services.get(row.id), row)}
    row = tx.table(GitDeployment).get(origin.deployment_id)
    if row is None and not changed and revision.id in before.stack_revisions:
        return None
    versions = {str(row.id): row.spec_version for row in services if row.id in changed}
    # A service that the files no longer have does not decide whether they work.
    named = {wanted.spec.name for wanted in deployment.services}
    kept = [row for row in services if row.spec.name in named and row.id not in changed]
    versions |= _list_unfinished(tx, stack, kept)
    end_rollouts(tx, stack, DeploymentOutcome.REPLACED)
    if row is None:
        commit = find_commit(tx, stack, deployment.restores) if deployment.restores else ""
        row = replace(
            add_deployment(tx, stack, commit, ROLLBACK if deployment.restores else DEPLOY),
            subject="" if revision.id in before.stack_revisions else revision.summary,
            state=DEPLOYED,
            revision=revision.number,
            finished_at=tx.now,
            user=origin.user,
            restores=deployment.restores,
        )
    if origin.on_failure is not OnFailure.PAUSE:
        _put_on_trial(tx, before, deployment, services)
    rights = rights_in(tx)
    rollout = Rollout(
        started_at=tx.now,
        versions=versions,
        on_failure=origin.on_failure,
        account_id=rights.account_id,
    )
    if not versions:
        rollout = replace(rollout, outcome=DeploymentOutcome.SUCCEEDED, ended_at=tx.now)
    return tx.update(replace(row, rollout=rollout))


def _is_changed(old: Service | None, new: Service) -> bool:
    return old is None or _describe_tasks(old) != _describe_tasks(new)


def _describe_tasks(service: Service) -> tuple[object, ...]:
    return service.spec_version, service.spec.mode, is_stopped(service.spec.labels)


def _list_unfinished(tx: Transaction, stack: str, services: list[Service]) -> dict[str, int]:
    """Return the unchanged services that an earlier deployment has left unsettled, or on trial."""
    rollouts = [row.rollout for row in list_all_deployments(tx, stack) if row.rollout]
    earlier = {
        service_id
        for rollout in rollouts
        if rollout.outcome is not DeploymentOutcome.SUCCEEDED
        for service_id in rollout.versions
    }
    watched = {
        key for found in rollouts if is_on_probation(found, tx.now) for key in found.versions
    }
    return {
        row.id: row.spec_version
        for row in services
        if (row.id in earlier and not is_settled(tx, row, tx.now))
        or (row.id in watched and row.reverting_version == row.spec_version)
    }


def _put_on_trial(
    tx: Transaction, before: View, deployment: Deployment, services: list[Service]
) -> None:
    """Let the new versions give way to the old ones, if those work and meet no newer schema."""
    one_offs = [row for row in services if row.is_one_off and not row.is_skipped]
    newest_run = max((row.spec_version for row in one_offs), default=0)
    named = {wanted.spec.name for wanted in deployment.services if wanted.names_failure_action}
    for service in services:
        old = before.services.get(service.id)
        if old is None or old.spec_version == service.spec_version or service.spec.name in named:
            continue
        # Spec versions are versions of the store, so they order the changes of all services.
        is_updating = old.update_status is not None and old.update_status.state.is_paused
        since = service.previous_spec_version + 1 if is_updating else service.spec_version
        replicas = judge_replicas(before, old, tx.now).values()
        is_crashing = not is_updating and replicas and all(row.failures > 1 for row in replicas)
        has_served = service.served_version == service.previous_spec_version
        if newest_run < since and has_served and not is_crashing:
            tx.update(replace(service, reverting_version=service.spec_version))


def record_failed_build(tx: Transaction, stack: str, user: str, error: str) -> None:
    """Record a client's deployment that has ended with its build. A new stack gets no record."""
    require_on_stack(tx, stack, "stack.deploy")
    if has_objects(tx, stack):
        row = add_deployment(tx, stack, "", DEPLOY)
        error = printable(error, ERROR_CHARACTERS_MAX)
        tx.update(replace(row, state=FAILED, error=error, finished_at=tx.now, user=user))


def is_return_due(rollout: Rollout) -> bool:
    """Tell whether a failed rollout still has to take its stack back."""
    is_asked = rollout.on_failure is OnFailure.ROLLBACK and bool(rollout.versions)
    return is_asked and rollout.outcome is DeploymentOutcome.FAILED and not rollout.return_error


def find_good_revision(view: View, row: GitDeployment) -> int:
    """Return the last revision before a deployment's that has not failed.

    Raises:
        PreconditionError: there is none.
    """
    for number in iterate_good_revisions(view, row.stack):
        if number < row.revision:
            return number
    raise PreconditionError("the stack has no earlier revision that has worked")


class ReturnSteps:
    """A `manager.control.deployments.request.Steps` for the rollback after a failed rollout."""

    def __init__(self, row_id: str) -> None:
        """Take the ID of the failed deployment."""
        self._row_id = row_id

    def admit(self, tx: Transaction, deployment: Deployment) -> str:
        """Check that no later deployment has come, and note where the stack returns to."""
        row = tx.table(GitDeployment).get(self._row_id)
        if row is None or row.rollout is None or not is_return_due(row.rollout):
            raise PreconditionError("a later deployment has replaced it")
        rollout = replace(row.rollout, returned_to=deployment.restores, versions={})
        tx.update(replace(row, rollout=rollout))
        return ""

    def record(self, tx: Transaction, revision: int) -> None:
        """Record nothing more; the rollback is a deployment of its own."""

"""What other features ask about, and do to, a stack that follows git. Pure."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from manager.store.tables import View
from proto.deployments.gitwire import CANCELLED, RETRY, RUNNING
from proto.deployments.outcomes import DEPLOY, ROLLBACK, DeploymentOutcome
from proto.errors import NotFoundError
from proto.objects import GitDeployment, ServiceSpec, StackSource, ownership_of
from proto.parsing.names import NAMESPACE_LABEL

if TYPE_CHECKING:
    from manager.store.transaction import Transaction  # A worker never loads it.

DEPLOYMENTS_KEPT = 20
CREDENTIAL_KIND = "git"
"""A credential `git:ID` names a deployment, or the preview that is being removed."""

replace = msgspec.structs.replace


def get_source(view: View, stack: str) -> StackSource | None:
    """Return what a stack follows; None if it follows nothing."""
    return view.table(StackSource).get(stack)


def create_unfollowed_error(stack: str) -> NotFoundError:
    """Return the error for a stack that follows nothing, or that the caller may not see."""
    return NotFoundError("stack", stack, f"stack {stack} does not follow a git repository")


def list_previews(view: View, stack: str) -> list[StackSource]:
    """Return the previews of a stack, by name."""
    return sorted(view.table(StackSource).find("parent", stack), key=lambda row: row.id)


def has_previews(view: View) -> bool:
    """Tell whether any stack has a preview."""
    sources = view.table(StackSource)
    return len(sources) > sources.count("parent", "")


def find_preview_in(view: View, collection: str) -> StackSource | None:
    """Return the preview for which a collection was created, and after which it is named."""
    source = get_source(view, collection.rpartition("/")[2])
    return source if source and source.parent and source.collection == collection else None


def find_preview_of(view: View, spec: ServiceSpec) -> StackSource | None:
    """Return the preview to which a service belongs; None for production."""
    source = find_preview_in(view, ownership_of(spec.task).collection)
    return source if source and source.id == spec.labels.get(NAMESPACE_LABEL) else None


def is_of_commit(row: GitDeployment) -> bool:
    """Tell whether the cluster has begun a deployment for a commit, and not a client."""
    return row.cause not in {DEPLOY, ROLLBACK}


def list_all_deployments(view: View, stack: str) -> list[GitDeployment]:
    """Return the deployments and rollbacks of a stack, the newest first."""
    return sorted(view.table(GitDeployment).find("stack", stack), key=lambda row: -row.number)


def list_deployments(view: View, stack: str) -> list[GitDeployment]:
    """Return the deployments of a stack's commits, the newest first."""
    return list(filter(is_of_commit, list_all_deployments(view, stack)))


def find_git_account(view: View, row_id: str) -> str:
    """Return the ID of the account that a credential of `CREDENTIAL_KIND` has now; "" if none."""
    deployment = view.table(GitDeployment).get(row_id)
    source = get_source(view, row_id if deployment is None else deployment.stack)
    if source is None:
        return ""
    is_valid = source.ending_since if deployment is None else deployment.state != CANCELLED
    return source.account_id if is_valid else ""


def add_deployment(tx: Transaction, stack: str, commit: str, cause: str) -> GitDeployment:
    """Create the next row of a stack's deployments, and delete the oldest of its kind."""
    earlier = list_all_deployments(tx, stack)
    number = earlier[0].number + 1 if earlier else 1
    # With the version, no deployment of an earlier source of this name has had the ID.
    row_id = f"{stack}/{number}/{tx.version}"
    new = GitDeployment(row_id, stack=stack, number=number, commit=commit, cause=cause)
    alike = [row for row in earlier if is_of_commit(row) == is_of_commit(new)]
    for row in alike[DEPLOYMENTS_KEPT - 1 :]:
        tx.delete(GitDeployment, row.id)
    return tx.create(new)


def end_rollouts(tx: Transaction, stack: str, outcome: DeploymentOutcome) -> None:
    """Stop watching a stack's rollout; one that has not ended gets an outcome."""
    for row in list_all_deployments(tx, stack):
        if (rollout := row.rollout) is not None and rollout.versions:
            if not rollout.ended_at:
                rollout = replace(rollout, outcome=outcome, ended_at=tx.now)
            tx.update(replace(row, rollout=replace(rollout, versions={})))


def forget_deployments(tx: Transaction, stack: str) -> None:
    """Delete the deployments of a removed stack. Those of commits stay while it follows git."""
    end_rollouts(tx, stack, DeploymentOutcome.CANCELLED)
    for row in list_all_deployments(tx, stack):
        if not is_of_commit(row):
            tx.delete(GitDeployment, row.id)


def cancel_deployment(tx: Transaction, stack: str, reason: str) -> None:
    """Cancel the deployment of a commit if one is running, so that it changes nothing."""
    if (source := get_source(tx, stack)) is not None and source.pending == RETRY:
        tx.update(replace(source, pending=""))
    for row in list_deployments(tx, stack):
        if row.state == RUNNING:
            tx.update(replace(row, state=CANCELLED, error=reason, finished_at=tx.now))


def stop_if_removed(tx: Transaction, stack: str) -> None:
    """Stop following once a user has removed the last service of a deployed stack."""
    source = get_source(tx, stack)
    if source is not None and source.revision and not tx.services.count("stack", stack):
        tx.update(replace(source, is_stopped=True, pending="", revision=0, fingerprint=""))
        cancel_deployment(tx, stack, "the stack was removed")

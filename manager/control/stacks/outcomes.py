"""Says what has become of a deployment, and which revision and commit are live. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from manager.control.deployments.drift import has_failed
from manager.store import View
from manager.store.git_sources import get_source, list_all_deployments
from manager.store.stacks.revisions import revisions_of
from proto.deployments import gitwire
from proto.deployments.outcomes import DeploymentOutcome
from proto.objects import GitDeployment, Rollout, StackRevision

_BY_STATE = {
    gitwire.RUNNING: DeploymentOutcome.BUILDING,
    gitwire.FAILED: DeploymentOutcome.FAILED,
    gitwire.CANCELLED: DeploymentOutcome.CANCELLED,
}


class Live(NamedTuple):
    """The newest revision whose rollout has succeeded, and its commit; 0 and "" for none."""

    revision: int = 0
    commit: str = ""


def find_rollout(view: View, row: GitDeployment) -> Rollout | None:
    """Return a deployment's rollout; for a commit that has changed nothing, its revision's."""
    if row.state != gitwire.UNCHANGED:
        return row.rollout
    rows = list_all_deployments(view, row.stack)
    return next((r.rollout for r in rows if r.rollout and r.revision == row.revision), None)


def decide_outcome(view: View, row: GitDeployment) -> DeploymentOutcome:
    """Return the outcome of a deployment. A commit that leaves a failure as it is has failed."""
    if row.state in _BY_STATE:
        return _BY_STATE[row.state]
    if (rollout := find_rollout(view, row)) is not None:
        outcome = rollout.outcome
    else:  # No rollout is on record.
        revisions = revisions_of(view, row.stack)
        own = [found for found in revisions if found.number == row.revision]
        is_failed = bool(own) and _has_failed(view, own[0], is_newest=own[0] is revisions[0])
        outcome = DeploymentOutcome.FAILED if is_failed else DeploymentOutcome.SUCCEEDED
    is_over = outcome in {DeploymentOutcome.SUCCEEDED, DeploymentOutcome.REPLACED}
    return DeploymentOutcome.UNCHANGED if is_over and row.state == gitwire.UNCHANGED else outcome


def _has_failed(view: View, revision: StackRevision, *, is_newest: bool) -> bool:
    return revision.has_failed or (is_newest and has_failed(view, revision))


def find_commit(view: View, stack: str, revision: int) -> str:
    """Return the newest commit that has led to a revision; "" if none is known."""
    rows = list_all_deployments(view, stack)
    source = get_source(view, stack)
    known = source.deployed_commit if source and source.revision == revision else ""
    return known or next((r.commit for r in rows if r.revision == revision and r.commit), "")


def iterate_good_revisions(view: View, stack: str) -> Iterator[int]:
    """Yield the revisions of a stack whose rollout has succeeded, the newest first."""
    rollouts = [(r.revision, r.rollout) for r in list_all_deployments(view, stack) if r.rollout]
    judged = {number for number, _ in rollouts}
    good = {number for number, found in rollouts if found.outcome is DeploymentOutcome.SUCCEEDED}
    for position, revision in enumerate(revisions_of(view, stack)):
        if revision.number in good or not (
            revision.number in judged or _has_failed(view, revision, is_newest=not position)
        ):
            yield revision.number


def find_live(view: View, stack: str) -> Live:
    """Return what a stack runs. After a partial failure, some services are newer than that."""
    number = next(iterate_good_revisions(view, stack), 0)
    return Live(number, find_commit(view, stack, number)) if number else Live()

"""The state that following a repository would lead to. It is never stored.

A review tries a commit in that state, so it meets the same rights and rules as the deployment.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import replace

from manager.access.caller import Caller
from manager.access.resolve import checked_account, rights_of_account
from manager.control.admission import finish_admission
from manager.control.stacks.projects import describe_project
from manager.control.stacks.variables import change_variables
from manager.git import jobs, settings
from manager.store import Transaction, View
from manager.store.git_sources import add_deployment, get_source
from proto.deployments.gitwire import FOLLOW, CommitJob, ReviewFacts, ReviewRequest, VariablesChange
from proto.objects import StackSource
from proto.world import SecureRandom


class Rehearsal(NamedTuple):
    """A state as the stack's account sees it, with the row of a running deployment."""

    view: View
    now: float
    source: StackSource
    row_id: str
    warnings: list[str]

    def create_job(self, root: str) -> CommitJob:
        """Return the job that describes a checkout. It has no secret's value, and no socket."""
        view, job = self.view, jobs.create_job(self.view, self.source, root, f"{root}.none")
        allowed = tuple(view.require_cluster().spec.allowed)
        facts = ReviewFacts(describe_project(view, job.stack), allowed)
        return replace(job, secrets=dict.fromkeys(job.secrets, "hidden"), review=facts)


def rehearse_follow(
    parent: Transaction,
    stack: str,
    asked: ReviewRequest,
    rng: SecureRandom,
    create_key: Callable[[], settings.KeyPair],
) -> Rehearsal:
    """Set the variables and follow the repository, in a copy of a transaction.

    Raises:
        SwarmError: the caller could not do so.
    """
    tx = Transaction(parent, parent.now)
    if asked.variables:
        change_variables(tx, stack, VariablesChange(set=asked.variables))
    warnings = settings.follow(tx, stack, asked.source, rng, create_key)
    finish_admission(tx)
    source, row = get_source(tx, stack), add_deployment(tx, stack, "", FOLLOW)
    assert source is not None
    view = tx.to_view()
    rights = rights_of_account(view, checked_account(view, source.account_id, tx.now), is_task=True)
    caller = Caller(lambda: rights, source.collection)
    return Rehearsal(View(view.version, view.tables, caller), tx.now, source, row.id, warnings)

"""Starts and ends the deployments of commits.

A deployment is a row before any work begins, and the transaction that changes the stack also ends
it (`commits.py`). So a new leader repeats exactly those that have changed nothing.
"""

from __future__ import annotations

import zlib
from collections import Counter
from typing import NamedTuple

import msgspec

from manager.git.results import shorten_list
from manager.store import Transaction, View
from manager.store.git_sources import (
    add_deployment,
    cancel_deployment,
    get_source,
    list_deployments,
)
from proto.deployments.gitwire import (
    FAILED,
    FOLLOW,
    FORCE,
    PUSH,
    REDEPLOY,
    RETRY,
    RUNNING,
    UNCHANGED,
    JobOutcome,
)
from proto.levels import FEATURE_LEVEL
from proto.objects import GitDeployment, NodeState, StackSource

SOURCES_MAX = 1_000
"""How many stacks may follow git. Previews count only against further previews."""
LOG_CHARACTERS_MAX = 65_536
ERROR_CHARACTERS_MAX = 4_000
RETRIES_MAX = 3
"""How often a commit is tried again after a temporary failure, each time after a good poll."""

replace = msgspec.structs.replace


class Commit(NamedTuple):
    """The commit of a checkout."""

    id: str
    author: str
    subject: str


class Progress(NamedTuple):
    """The end of a log with the number of characters before it, and the commit once it is known."""

    log: str = ""
    offset: int = 0
    commit: Commit | None = None


def wake(tx: Transaction, stack: str, *, clears_error: bool = False) -> None:
    """Have a repository polled at once."""
    if (source := get_source(tx, stack)) is not None:
        error = "" if clears_error else source.error
        tx.update(replace(source, wakes=source.wakes + 1, error=error))


def start_if_due(tx: Transaction, stack: str, commit: str) -> None:
    """Start a deployment if a commit is new, or one was asked for. It replaces a running one."""
    source = get_source(tx, stack)
    assert source is not None
    is_new = commit != source.commit
    if source.is_stopped or source.ending_since or not (is_new or source.pending):
        return
    is_asked_for = source.pending in {FOLLOW, REDEPLOY, FORCE}
    cause = source.pending if is_asked_for or not is_new else PUSH
    if is_asked_for:
        source = replace(source, fingerprint="", images={})
    if cause == RETRY:
        source = replace(source, retries=source.retries + 1)
    else:
        source = replace(source, retries=0, pushed_at=tx.now)
    tx.update(replace(_with_commit(source, commit), pending=""))
    cancel_deployment(tx, stack, "a newer deployment has replaced it")
    add_deployment(tx, stack, commit, cause)


def _with_commit(source: StackSource, commit: str) -> StackSource:
    """Consent to one commit's harm does not pass to another."""
    return source if commit == source.commit else replace(source, commit=commit, accepted=())


def choose_turns(view: View, count: int) -> list[tuple[StackSource, GitDeployment]]:
    """Return the deployments that may run now. A preview loses its turn to production.

    One collection never has all turns, so its slow builds do not hold up other teams.
    """
    rows = view.table(GitDeployment).find("is_open", True)
    due = [(source, row) for row in rows if (source := get_source(view, row.stack))]
    due.sort(key=lambda pair: (bool(pair[0].parent), pair[1].created_at, pair[1].id))
    turns, taken = [], Counter[str]()
    for source, row in due:
        taken[source.collection] += 1
        if taken[source.collection] <= max(1, count - 1):
            turns.append((source, row))
    return turns[:count]


def record_progress(tx: Transaction, row_id: str, progress: Progress) -> None:
    """Store a deployment's log, and its commit, which may be newer than the one that was polled."""
    row = tx.table(GitDeployment).get(row_id)
    if row is None:
        return
    if (commit := progress.commit) is not None:
        source = get_source(tx, row.stack)
        if source is not None and row.state == RUNNING:
            tx.update(_with_commit(source, commit.id))
        row = replace(row, commit=commit.id, author=commit.author, subject=commit.subject)
    if progress.log:
        row = replace(row, log=zlib.compress(progress.log.encode()), log_offset=progress.offset)
    tx.update(row)


def read_log(row: GitDeployment) -> str:
    """Return the stored end of a deployment's log; without one, why it has ended."""
    return zlib.decompress(row.log).decode() if row.log else row.error and f"{row.error}\n"


def is_disturbed(view: View, row: GitDeployment) -> bool:
    """Tell whether a node is leaving or has just left, which can fail a build of a good commit."""
    return any(
        node.down_since >= row.created_at
        if node.status.state is NodeState.DOWN
        else node.absence is not None or node.status.state is not NodeState.READY
        for node in view.nodes
    )


def finish(
    tx: Transaction, row_id: str, outcome: JobOutcome, *, is_temporary: bool = False
) -> None:
    """End a deployment. One that has changed the stack stays deployed, whatever came afterwards."""
    row = tx.table(GitDeployment).get(row_id)
    if row is None or row.finished_at or (source := get_source(tx, row.stack)) is None:
        return
    if row.state == RUNNING and outcome.unchanged is not None:
        row = replace(row, state=UNCHANGED, revision=source.revision)
        tx.update(replace(source, deployed_commit=row.commit, images=outcome.unchanged.images))
    elif row.state == RUNNING:
        error = outcome.error[-ERROR_CHARACTERS_MAX:] or "it has ended without a result"
        harms = outcome.harms.items() if tx.feature_level == FEATURE_LEVEL else ()
        shortened = {harm: text[:ERROR_CHARACTERS_MAX] for harm, text in harms}
        row = replace(row, state=FAILED, error=error, harms=shortened)
        if is_temporary and source.retries < RETRIES_MAX:
            tx.update(replace(source, pending=source.pending or RETRY))
    row = replace(
        row,
        warnings=shorten_list(outcome.warnings),
        files=shorten_list(outcome.files),
        mounts=shorten_list(outcome.mounts if row.revision else ()),
    )
    tx.update(replace(row, finished_at=tx.now))
    if source.spec.previews and row.cause == FOLLOW:
        wake(tx, row.stack)  # Previews wait for the stack's host.


def delete_source(tx: Transaction, stack: str) -> None:
    """Forget what a stack follows, and its deployments; a running one then changes nothing."""
    for row in list_deployments(tx, stack):
        tx.delete(GitDeployment, row.id)
    tx.delete(StackSource, stack)

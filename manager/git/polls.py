"""Records what a poll of a repository has found."""

from __future__ import annotations

import random
from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from manager.git import previews
from manager.git.deployments import start_if_due
from manager.git.specs import BRANCHES, format_ref
from manager.store import Transaction, View
from manager.store.backup_sets import awaits_takeover
from manager.store.git_sources import get_source
from proto.deployments.gitwire import FORCE, REDEPLOY
from proto.objects import StackSource

replace = msgspec.structs.replace


class Poll(NamedTuple):
    """The commits by the full names of their refs, or an error; and the SSH server's keys."""

    refs: Mapping[str, str] = {}
    error: str = ""
    known_hosts: str = ""


def parse_refs(listing: str) -> dict[str, str]:
    """Read the output of `git ls-remote`. An annotated tag stands for its commit.

    The branch that `--symref` shows for HEAD is left out: it is production, and gets no preview.
    """
    lines = [line.partition("\t") for line in listing.split("\n")]
    refs = {name: commit for commit, _, name in lines if name and commit.isalnum()}
    for target, _, name in lines:
        if name == "HEAD" and target.startswith("ref: "):
            refs.pop(target.removeprefix("ref: "), None)
    return {name: refs.get(f"{name}^{{}}", commit) for name, commit in refs.items()}


def record_poll(tx: Transaction, polled: StackSource, poll: Poll, rng: random.Random) -> None:
    """Start the deployments that are due, and add and end previews. Usually nothing changes."""
    source = get_source(tx, polled.id)
    if source is None or awaits_takeover(tx):
        return
    tx.allow_parts()
    previews.end_expired(tx, source.id)
    is_outdated = (source.spec, source.credentials) != (polled.spec, polled.credentials)
    if is_outdated or source.is_stopped or polled.is_stopped:
        return  # A change of the settings has asked for another poll.
    source = get_source(tx, polled.id)
    assert source is not None
    spec, credentials = source.spec, source.credentials
    commit, error = poll.refs.get(format_ref(spec), ""), poll.error
    if not error and not commit:
        what = f"tag {spec.tag}" if spec.tag else f"branch {spec.branch}"
        error = f"the repository has no {what if spec.tag or spec.branch else 'default branch'}"
    tx.update(
        replace(
            source,
            credentials=replace(
                credentials, known_hosts=credentials.known_hosts or poll.known_hosts
            ),
            # An override must not wait for a later commit, which nobody has seen.
            pending=REDEPLOY if error and source.pending == FORCE else source.pending,
            error=error,
            failing_since=(source.failing_since or tx.now) if error else 0.0,
        )
    )
    if commit:
        start_if_due(tx, source.id, commit)
    if not poll.error:
        branches = {
            name.removeprefix(BRANCHES): head
            for name, head in poll.refs.items()
            if name.startswith(BRANCHES)
        }
        previews.follow_branches(tx, source.id, branches, rng)


def find_collection(view: View, stack: str) -> str:
    """Return whose share the requests to a stack's server use."""
    source = get_source(view, stack)
    return "" if source is None else source.collection
